//! The comparison of `--initial-cluster` with the members in the snapshot.
//!
//! etcd reads that flag only at a member's first start, so it is outdated in every cluster that has grown or replaced a member.
//! A migration is a first start again.

use conure_base::config::HttpAddr;
use serde::Deserialize;

use crate::etcd::topology::{is_same_endpoint, parse_url, without_wildcard};
use crate::offline::format_count;

/// The members that have started at least once, sorted by name.
pub struct SavedMembers(Vec<Member>);

#[derive(Deserialize)]
struct Member {
    /// Empty if the member was added, but has never started.
    #[serde(default)]
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(default, rename = "isLearner")]
    is_learner: bool,
}

/// A difference between the flags and the snapshot, with its explanation.
#[derive(Debug)]
pub enum Mismatch {
    /// The flags are those of a member of the snapshot's cluster, and would not form that cluster.
    Outdated(String),
    /// The flags describe another cluster, which may be intended.
    Moved(String),
}

impl Member {
    fn is_at(&self, url: &HttpAddr) -> bool {
        let mut own_urls = self.peer_urls.iter().filter_map(|text| parse_url(text).ok());
        own_urls.any(|own| is_same_endpoint(&without_wildcard(own), url))
    }
}

impl SavedMembers {
    pub fn parse(documents: &[Vec<u8>]) -> Result<SavedMembers, String> {
        let members = documents.iter().map(|document| serde_json::from_slice(document));
        let mut members: Vec<Member> = members.collect::<Result<_, _>>().map_err(|error| {
            format!("a member cannot be decoded: {error}; save the snapshot again")
        })?;
        members.retain(|member| !member.name.is_empty() && !member.peer_urls.is_empty());
        members.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(SavedMembers(members))
    }

    /// Compares the members with the `listed` peer URLs of the member `name`, whose own is `own_url`.
    pub fn compare(&self, name: &str, own_url: &HttpAddr, listed: &[HttpAddr]) -> Option<Mismatch> {
        let SavedMembers(saved) = self;
        let is_listed = |member: &Member| listed.iter().any(|url| member.is_at(url));
        // A learner may be left out, and added again after the migration.
        let is_same = listed.iter().all(|url| saved.iter().any(|member| member.is_at(url)))
            && saved.iter().all(|member| member.is_learner || is_listed(member));
        if is_same || saved.is_empty() || saved.len() == 1 && listed.len() == 1 {
            return None;
        }
        let keeps_address = saved.iter().any(|member| member.is_at(own_url));
        let keeps_name = saved.iter().any(|member| member.name == name);
        let founders = saved.iter().filter(|member| !member.is_learner || member.is_at(own_url));
        let items = founders.map(|member| format!("{}={}", member.name, member.peer_urls[0]));
        let flag = format!("--initial-cluster {}", Vec::from_iter(items).join(","));
        let (listed_count, saved_count) =
            (format_count(listed.len() as u64, "member"), saved.len());
        let difference = if listed.len() == saved_count {
            "the flags list other peer URLs than the snapshot".to_owned()
        } else {
            format!("the flags list {listed_count}, but the snapshot has {saved_count}")
        };
        Some(if keeps_address || keeps_name && listed.len() < saved_count {
            Mismatch::Outdated(format!(
                "the cluster would not form as it is now, because {difference}; unless you intend to change the members, give every member {flag}"
            ))
        } else {
            Mismatch::Moved(format!(
                "{difference}; every new member needs the same list, and the current cluster's is {flag}"
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_must_match_unless_the_cluster_moves() {
        let documents = [("c", 3), ("a", 1), ("", 4), ("b", 2)].map(|(name, port)| {
            format!(r#"{{"id":1,"peerURLs":["http://127.0.0.1:{port}"],"name":"{name}"}}"#).into()
        });
        let members = SavedMembers::parse(&documents).unwrap();
        let compare = |name, ports: &[u16]| {
            let url = |port| parse_url(&format!("http://127.0.0.1:{port}")).unwrap();
            members.compare(name, &url(&ports[0]), &Vec::from_iter(ports.iter().map(url)))
        };
        assert!(compare("b", &[2, 1, 3]).is_none());
        let list =
            "--initial-cluster a=http://127.0.0.1:1,b=http://127.0.0.1:2,c=http://127.0.0.1:3";
        for ports in [&[1][..], &[1, 2], &[1, 2, 9], &[1, 2, 3, 4], &[7]] {
            let found = compare("a", ports);
            std::assert_matches!(&found, Some(Mismatch::Outdated(it)) if it.ends_with(list));
        }
        for (name, ports) in [("a", &[7, 8, 9][..]), ("trial", &[7])] {
            assert!(matches!(compare(name, ports), Some(Mismatch::Moved(_))), "{name}");
        }
        let learner = br#"{"peerURLs":["http://127.0.0.1:5"],"name":"e","isLearner":true}"#;
        let members = SavedMembers::parse(&[&documents[..], &[learner.to_vec()]].concat()).unwrap();
        let urls = [1, 2, 3, 5].map(|port| parse_url(&format!("http://127.0.0.1:{port}")).unwrap());
        let [short, voters, all] =
            [2, 3, 4].map(|len| members.compare("a", &urls[0], &urls[..len]));
        std::assert_matches!(&short, Some(Mismatch::Outdated(it)) if it.ends_with(list));
        assert!(voters.is_none() && all.is_none());
        assert!(SavedMembers::parse(&[b"{".to_vec()]).is_err());
    }
}
