//! Tests of `config.yaml` as users write it and editors save it.

use super::*;

fn read(text: &str) -> Result<KvsConfig, String> {
    let text = crate::text::decode(text.as_bytes()).unwrap();
    KvsConfig::parse("node1.yaml", &text, "host.lan")
        .map(|(config, _)| config)
        .map_err(|errors| errors.to_string())
}

/// An example from the documentation of KVS, the Go store with which this mode is compatible.
const NODE3: &str = "# node3.yaml\nnode_id: \"node3\" \nport: 8083\nseed_nodes: [\"127.0.0.1:8081\", \
                         \"127.0.0.1:8082\"]  # Multiple seeds for reliability\n";

#[test]
fn default_file_round_trips() {
    let first = KvsConfig::for_host("my host\n");
    assert_eq!(first.node_id, "my-host");
    assert_eq!(read(&first.to_yaml()), Ok(first.clone()));
    assert_eq!(first.to_yaml().lines().filter(|line| !line.starts_with('#')).count(), 14);
    assert_eq!(read("node_id: 7").map(|it| it.node_id), Ok("7".to_owned()));
    assert_eq!(read(""), Ok(KvsConfig::for_host("host.lan")));
}

#[test]
fn file_tolerates_editor_variations() {
    let plain = read(NODE3).unwrap();
    assert_eq!((&*plain.node_id, plain.port, plain.seed_nodes.len()), ("node3", 8083, 2));
    for saved in [
        format!("\u{feff}{NODE3}"),
        NODE3.replace('\n', "\r\n"),
        NODE3.replace(": ", ":\t"),
        NODE3.replace("node_id", "NODE_ID").replace("port", "Port"),
        NODE3.replace("node_id: ", "Node-Id:\t").replace("port: ", "PORT:\t"),
        NODE3.replace("\"node3\"", "'node3'").replace("8083", "\"8083\""),
        NODE3.replace("\"127.0.0.1:8081\"", "http://127.0.0.1:8081/"),
        format!("---\n{NODE3}\nlog_level: INFO\nread_only: False\n"),
    ] {
        assert_eq!(read(&saved), Ok(plain.clone()), "{saved}");
    }
}

#[test]
fn errors_include_remedy() {
    for (text, expected) in [
        ("node_name: a", "did you mean \"node_id\"?"),
        ("port: 80800", "outside the range 1 to 65535; expected a number from 1 to 65535"),
        ("node_id: a b", "1 to 64 characters from A-Z a-z 0-9 . _ -"),
        ("seed_nodes: [\"node1\"]", "has the invalid address \"node1\""),
        ("log_level: loud", "debug, info, warn or error"),
        ("port: 1\nPORT: 2", "given twice"),
        ("My first node\nport: 1", "line 1 has no key: remove it, or comment it out with #"),
        ("port:\t1\nseed_nodes:\n\t- a:1", "line 3"),
        ("node_id: 007", "is 7 without quotes"),
        ("users_file:", "the path of a users file"),
        ("node_id: ..", "not a valid directory name"),
        ("gossip_interval_min: 9\ngossip_interval_max: 5", "is 5s; expected seconds from 1"),
        ("http_hosts: [a.example]", "use the environment variable CONURE_HTTP_HOSTS"),
    ] {
        let errors = read(text).expect_err(text);
        assert!(errors.contains(expected) && errors.contains("node1.yaml"), "{text}: {errors}");
    }
}
