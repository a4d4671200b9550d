//! Encryption at rest, with real processes and files.

use crate::cluster::tools::{Scratch, assert_exit, contains, files_in, outcome, tool};
use crate::harness::process::{Node, conuresh, until};

const SECRET: &str = "swordfish";

async fn key_id(node: &Node) -> Option<String> {
    node.get_until(200, "/status").await.json()["encryption"]["key_id"].as_str().map(str::to_owned)
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn encryption_is_turned_on_rotated_and_turned_off_by_restarts() {
    let scratch = Scratch::new();
    let mut node = Node::start("node1", &["--eventual"]).await;
    let targets = ["/kv/swordfish", "/eventual/kv/swordfish"];
    let put = async |node: &Node, target| {
        let attempt =
            async || (node.put(target, format!("{SECRET:?}")).await.status < 300).then_some(());
        until("a write", attempt).await
    };
    for target in targets {
        put(&node, target).await;
    }
    let by_command = scratch.key_flag("ba").replace("file=", "command=cat '") + "'";
    let [first, second, off] = ["a", "b", "-b"].map(|digits| scratch.key_flag(digits));
    node.kill();
    let mut ids = Vec::new();
    for flag in [&first, &by_command, &second, &off, "--console"] {
        node.set_flags(&["--eventual", flag]);
        node.restart().await;
        for target in targets {
            assert!(node.get_until(200, target).await.text().contains(SECRET));
            put(&node, target).await;
        }
        let id = key_id(&node).await;
        node.kill();
        assert_eq!(contains(node.data_dir(), SECRET), id.is_none(), "{flag}");
        ids.push(id);
    }
    std::assert_matches!(&ids[..], [Some(a), Some(b), Some(c), None, None] if a != b && b == c);
}

#[tokio::test]
async fn nodes_and_tools_need_the_key_and_change_nothing_without_it() {
    let scratch = Scratch::new();
    let (key, wrong) = (scratch.key_flag("a"), scratch.key_flag("b"));
    let mut node = Node::start("node1", &[&key]).await;
    node.put_with_retries("/kv/k", SECRET).await;
    let id = key_id(&node).await.unwrap();
    let [file, plain, restored, recovered] =
        ["file", "plain", "restored", "recovered"].map(|name| scratch.path(name));
    assert_exit(outcome(conuresh(&node, &["backup", &file])).await, 0, "");
    assert_exit(outcome(conuresh(&node, &["backup", "--plain", &plain])).await, 0, "");
    assert!(contains(&plain, SECRET) && !contains(&file, SECRET));
    node.kill();

    let (before, data) =
        (files_in(node.data_dir()), format!("--data-dir={}", node.data_dir().display()));
    for flags in [&[&*wrong][..], &[]] {
        node.set_flags(flags);
        assert_exit(outcome(node.command()).await, 1, &id);
        assert_exit(tool(&[&["check", &data], flags].concat()).await, 2, &id);
        assert_exit(
            tool(&[&["restore", "--from", &file, "--data-dir", &restored], flags].concat()).await,
            2,
            &id,
        );
    }
    assert_exit(tool(&["check", &data, &key]).await, 0, "is sound");
    assert_exit(
        tool(&["recover", &data, &key, "--quorum-is-lost", "--into", &recovered]).await,
        0,
        "--encryption-key-file",
    );
    assert!(files_in(node.data_dir()) == before);
    assert_exit(tool(&["verify-backup", &file]).await, 0, "only checksums");
    assert_exit(tool(&["verify-backup", &file, &key]).await, 0, "records");
    assert_exit(
        tool(&["restore", "--from", &file, "--data-dir", &restored, &key]).await,
        0,
        "restored",
    );
    for directory in [restored, recovered] {
        assert!(!contains(&directory, SECRET));
        let node = Node::start_at("node1", &[&key], directory.as_ref()).await;
        assert_eq!(node.get_until(200, "/kv/k").await.text(), SECRET);
    }
    let bytes = std::fs::read(&file).unwrap();
    std::fs::write(&file, &bytes[..bytes.len() - 1]).unwrap();
    assert_exit(tool(&["verify-backup", &file]).await, 1, "truncated");
    assert_exit(tool(&["verify-backup", &file, &key]).await, 1, "truncated");
}

#[tokio::test]
async fn bad_key_settings_are_explained() {
    let scratch = Scratch::new();
    let key = scratch.key_flag("a");
    for (flags, code, expected) in [
        (&[&*scratch.key_flag("")][..], 2, "found no key"),
        (&[&scratch.key_flag("a!")], 2, "line 2 is not a key"),
        (&["--encryption-key-file=/dev/zero"], 2, "1 MiB"),
        (&["--encryption-key-command=false"], 1, "false failed"),
        (&["--encryption-key-command=cat 'x"], 2, "unclosed quote"),
        (&[&key, "--encryption-key-command=true"], 2, "given twice"),
        (&[&key, "--data-dir", &scratch.path(".")], 2, "inside the data directory"),
    ] {
        assert_exit(tool(&[&["--check-config"], flags].concat()).await, code, expected);
    }
}
