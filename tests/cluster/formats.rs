//! Import and export of CSV, `.env`, JSON and YAML through the real shell.

use std::fs;

use crate::cluster::bulk::{combined_output, shell};
use crate::harness::cluster::RELAXED_TIMEOUTS;
use crate::harness::process::Node;

#[tokio::test]
async fn files_are_imported_completely_or_not_at_all_and_exported_again() {
    let node = Node::start("node1", RELAXED_TIMEOUTS).await;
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

#[tokio::test]
async fn oversized_value_is_found_first_and_doubtful_names_are_reported() {
    let node =
        Node::start("node1", &[RELAXED_TIMEOUTS, &["--set=limits.max_value_bytes=2KiB"]].concat())
            .await;
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let output = async |args: &[&str]| combined_output(&shell(&node, args).await);
    for (name, pattern) in [
        ("a.csv", "app/K,V\n"),
        ("a.env", "app/K=V\n"),
        ("a.jsonl", "{\"key\":\"app/K\",\"value\":\"V\"}\n"),
    ] {
        let write = |last_bytes| {
            let line = |n: usize| {
                pattern
                    .replace('K', &n.to_string())
                    .replace('V', &"v".repeat(if n == 300 { last_bytes } else { 1 }))
            };
            fs::write(path(name), String::from_iter((1..=300).map(line))).unwrap();
        };
        write(2_049);
        let refused = output(&["import", &path(name)]).await;
        assert!(refused.contains("line 300: the value of app/300 has 2049 bytes"), "{refused}");
        assert_eq!(output(&["scan"]).await, "");
        write(2_048);
        let stored = output(&["import", &path(name), "--prefix", "app/"]).await;
        assert!(stored.contains("OK 300") && stored.contains("such as app/app/1;"), "{stored}");
        output(&["delete", "--prefix", "app/", "--yes"]).await;
    }
    for name in ["x.yaml", "x.env"] {
        assert!(output(&["export", &path(name)]).await.contains("JSON Lines"));
    }
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
#[cfg_attr(not(any(feature = "slow-tests", not(target_os = "linux"))), ignore = "slow")]
async fn line_based_input_may_exceed_the_memory() {
    let script = r#"seq 1000 | sed "s/$/=$(printf %070000d 0)/" | (ulimit -d 60000; "$0" import - --format env --dry-run --from-line 1000)"#;
    let mut command = tokio::process::Command::new("sh");
    command.args(["-c", script, env!("CARGO_BIN_EXE_conuresh")]).env("TOKIO_WORKER_THREADS", "1");
    let output = command.output().await.unwrap();
    assert!(output.stdout.starts_with(b"1000\t000"), "{}", String::from_utf8_lossy(&output.stderr));
}
