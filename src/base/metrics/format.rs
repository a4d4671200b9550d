//! The two text formats of `/metrics`. Their samples are the same, but parsers of Prometheus's classic format reject the
//! metadata of OpenMetrics.

/// An exposition format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    OpenMetrics,
    Classic,
}

impl Format {
    /// Returns the format that the `Accept` headers prefer, or else `default`.
    pub fn negotiate<'a>(accept: impl Iterator<Item = &'a str>, default: Format) -> Format {
        let accept = Vec::from_iter(accept).join(",").to_ascii_lowercase();
        let quality_of = |range: &str| {
            let qualities = accept.split(',').filter_map(|item| {
                let mut parts = item.split(';').map(str::trim);
                (parts.next() == Some(range)).then(|| {
                    parts.find_map(|it| it.strip_prefix("q=")?.parse().ok()).unwrap_or(1.0)
                })
            });
            qualities.reduce(f32::max)
        };
        // The most specific range gives the quality, and breaks a tie.
        let rank = |ranges: [&str; 3]| {
            (0..3)
                .rev()
                .find_map(|precision| Some((quality_of(ranges[precision])?, precision)))
                .filter(|it| it.0 > 0.0)
        };
        let classic = rank(["*/*", "text/*", "text/plain"]);
        match rank(["*/*", "application/*", "application/openmetrics-text"]) {
            open if open > classic => Format::OpenMetrics,
            open if open < classic => Format::Classic,
            _ => default,
        }
    }

    pub const fn content_type(self) -> &'static str {
        match self {
            Format::OpenMetrics => super::CONTENT_TYPE,
            Format::Classic => "text/plain; version=0.0.4; charset=utf-8",
        }
    }

    /// Converts a page from OpenMetrics, in which `HELP` precedes `TYPE`.
    pub fn convert(self, page: String) -> String {
        if self == Format::OpenMetrics {
            return page;
        }
        let (mut classic, mut help) = (String::with_capacity(page.len()), "");
        for line in page.lines() {
            let metadata = |prefix| line.strip_prefix(prefix)?.split_once(' ');
            if let Some((_, text)) = metadata("# HELP ") {
                help = text;
            } else if let Some((name, kind)) = metadata("# TYPE ") {
                let (suffix, kind) = match kind {
                    "counter" => ("_total", kind),
                    "info" => ("_info", "gauge"),
                    "gauge" | "histogram" | "summary" => ("", kind),
                    _ => ("", "untyped"),
                };
                classic += &format!("# HELP {name}{suffix} {help}\n# TYPE {name}{suffix} {kind}\n");
            } else if !line.starts_with('#') {
                classic.extend([line, "\n"]);
            }
        }
        classic
    }
}

#[cfg(test)]
mod tests {
    use super::Format::{self, Classic, OpenMetrics};

    #[test]
    fn accept_selects_the_format() {
        for (accept, expected) in [
            ("", None),
            ("*/*", None),
            ("application/json", None),
            ("Text/Plain; version=0.0.4, */*", Some(Classic)),
            ("application/openmetrics-text;q=0, */*", Some(Classic)),
            (
                "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;q=0.3,*/*;q=0.1",
                Some(OpenMetrics),
            ),
        ] {
            for default in [Classic, OpenMetrics] {
                assert_eq!(
                    Format::negotiate([accept].into_iter(), default),
                    expected.unwrap_or(default),
                    "{accept}"
                );
            }
        }
    }

    #[test]
    fn classic_metadata_has_the_names_of_the_samples() {
        let page = "# HELP a A.\n# TYPE a counter\n# UNIT a a\na_total 1\n# HELP b B.\n# TYPE b info\nb_info 1\n# EOF\n";
        let expected = "# HELP a_total A.\n# TYPE a_total counter\na_total 1\n# HELP b_info B.\n# TYPE b_info gauge\nb_info 1\n";
        assert_eq!(Classic.convert(page.into()), expected);
    }
}
