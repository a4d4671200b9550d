//! The series of the request metrics that count as reads and writes.

/// The kinds of requests that serve data, as opposed to requests about the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DataRequest {
    Read,
    Write,
}

impl DataRequest {
    /// Returns the kind of the requests that a series counts. Every transaction counts as a write.
    pub(crate) fn of(labels: &[&str]) -> Option<DataRequest> {
        let value = |name: &str| {
            labels
                .iter()
                .find_map(|it| it.strip_prefix(name)?.strip_prefix("=\"")?.strip_suffix('"'))
        };
        let route = value("route")?;
        match (route.strip_prefix("/etcdserverpb.KV/"), route, value("method")) {
            (Some("Range" | "RangeStream"), ..) | (_, "kv" | "bare", Some("GET" | "HEAD")) => {
                Some(DataRequest::Read)
            }
            (Some("Put" | "DeleteRange" | "Txn"), ..) | (_, "kv" | "bare" | "txn", _) => {
                Some(DataRequest::Write)
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::DataRequest::{self, Read, Write};

    #[test]
    fn requests_of_all_apis_count() {
        for (route, method, expected) in [
            ("kv", "HEAD", Some(Read)),
            ("txn", "POST", Some(Write)),
            ("bare", "GET", Some(Read)),
            ("bare", "PUT", Some(Write)),
            ("/etcdserverpb.KV/Range", "POST", Some(Read)),
            ("/etcdserverpb.KV/Txn", "POST", Some(Write)),
            ("/etcdserverpb.KV/Compact", "POST", None),
            ("status", "GET", None),
        ] {
            let labels = [format!("route=\"{route}\""), format!("method=\"{method}\"")];
            assert_eq!(DataRequest::of(&[&labels[0], &labels[1]]), expected, "{method} {route}");
        }
    }
}
