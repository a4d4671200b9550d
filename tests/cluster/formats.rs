//! Import and export of CSV, `.env`, JSON and YAML through the real shell.

use std::fs;

use crate::bulk::{combined_output, shell};
use crate::cluster::RELAXED_TIMEOUTS;
use crate::harness::Node;

#[tokio::test]
async fn files_are_imported_completely_or_not_at_all_and_exported_again() {
    let node = Node::start("node1", RELAXED_TIMEOUTS).await;
    node.wait_until_ready().await;
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let import = async |name: &str, bytes: &[u8], options: &[&str]| {
        fs::write(path(name), bytes).unwrap();
        shell(&node, &[&["import", &path(name)], options].concat()).await
    };
    let stored = async || String::from_utf8(shell(&node, &["scan"]).await.stdout).unwrap();
    let expected = "app/a/b\t=1+1\n";

    let rows = String::from_iter((0..300).map(|number| format!("k{number},v\n"))) + "last,1,5\n";
    let refused = import("late.csv", rows.as_bytes(), &[]).await;
    assert_eq!(refused.status.code(), Some(1));
    assert!(combined_output(&refused).contains("line 301"), "{refused:?}");

    let utf16 = Vec::from_iter(
        "\u{feff}Key\tValue\r\na/b\t=1+1\r\n".encode_utf16().flat_map(u16::to_le_bytes),
    );
    for (name, bytes) in [
        ("excel.txt", &utf16[..]),
        (".env.local", b"\xef\xbb\xbfa/b==1+1\r\n"),
        ("one.json", br#"{"a/b":"=1+1"}"#),
        ("nested", b"\n{\n\"a\": {\"b\": \"=1+1\"}\n}"),
        ("c.yml", b"a:\r\n  b: =1+1\r\n"),
        ("records.csv", br#"{"key":"a/b","value":"=1+1"}"#),
    ] {
        let preview = import(name, bytes, &["--prefix", "app/", "--dry-run"]).await;
        assert_eq!(
            (&preview.stdout[..], &*stored().await),
            (expected.as_bytes(), ""),
            "{preview:?}"
        );
        import(name, bytes, &["--prefix", "app/"]).await;
        assert_eq!(stored().await, expected, "{name}");
        shell(&node, &["delete", "app/a/b"]).await;
    }

    import("skipped", b"junk\n{\"key\":\"app/a/b\",\"value\":\"=1+1\"}\n", &["--from-line", "2"])
        .await;
    for (name, options, text) in [
        ("out.csv", &[][..], "\u{feff}key,value,encoding,expires_at\r\napp/a/b,'=1+1,,\r\n"),
        ("out.json", &["--format", "json"], "{\n  \"app/a/b\": \"=1+1\"\n}\n"),
        ("out.json", &[], "{\"key\":\"app/a/b\",\"value\":\"=1+1\"}\n"),
    ] {
        shell(&node, &[&["export", &path(name)], options].concat()).await;
        assert_eq!(fs::read_to_string(path(name)).unwrap(), text);
        shell(&node, &["delete", "app/a/b"]).await;
        shell(&node, &["import", &path(name)]).await;
        assert_eq!(stored().await, expected, "{name}");
    }
}
