//! `config.yaml` as people write and save it.

use super::*;

fn read(text: &str) -> Result<KvsConfig, String> {
    KvsConfig::parse("node1.yaml", text, "host.lan").map_err(|errors| errors.to_string())
}

/// As the original's documents have them.
const NODE3: &str = "# node3.yaml\nnode_id: \"node3\" \nport: 8083\nseed_nodes: [\"127.0.0.1:8081\", \
                         \"127.0.0.1:8082\"]  # Multiple seeds for reliability\n";

#[test]
fn what_is_written_is_read_as_the_defaults() {
    let first = KvsConfig::of("my host\n");
    assert_eq!(first.node_id, "my-host");
    assert_eq!(read(&first.to_yaml()), Ok(first.clone()));
    assert_eq!(first.to_yaml().lines().filter(|line| !line.starts_with('#')).count(), 14);
    assert_eq!(read("node_id: 7").map(|it| it.node_id), Ok("7".to_owned()));
    assert_eq!(read(""), Ok(KvsConfig::of("host.lan")));
}

#[test]
fn a_file_is_read_however_people_save_it() {
    let plain = read(NODE3).expect("a good file");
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
fn a_mistake_is_named_with_its_remedy() {
    for (text, told) in [
        ("node_name: a", "did you mean \"node_id\"?"),
        ("port: 80800", "out of 1 to 65535; give it a number from 1 to 65535"),
        ("node_id: a b", "1 to 64 of A-Z a-z 0-9 . _ -"),
        ("seed_nodes: [\"node1\"]", "has \"node1\""),
        ("log_level: loud", "debug, info, warn or error"),
        ("port: 1\nPORT: 2", "given twice"),
        ("My first node\nport: 1", "line 1 has no key: remove it, or put # before it"),
        ("port:\t1\nseed_nodes:\n\t- a:1", "line 3"),
        ("node_id: 007", "is 7 without quotes"),
        ("node_id: ..", "no directory of its own"),
        ("gossip_interval_min: 9\ngossip_interval_max: 5", "is 5s; give it seconds from 1"),
        ("http_hosts: [a.example]", "but the variable CONURE_HTTP_HOSTS"),
    ] {
        let errors = read(text).expect_err(text);
        assert!(errors.contains(told) && errors.contains("node1.yaml"), "{text}: {errors}");
    }
}
