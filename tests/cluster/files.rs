//! The files that a node, a restore and a recovery leave. The table `NodeFile` and docs/FORMAT.md must know each.

use std::collections::BTreeSet;
use std::fs;

use conure_storage::storage::node_file::NodeFile;

use crate::cluster::tools::{Scratch, assert_exit, outcome, tool};
use crate::harness::process::{Node, conuresh};

/// Adds the names of the regular files in a directory to `names`, with `…` in the place of numbers.
fn collect_names(directory: &str, names: &mut BTreeSet<String>) {
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let name = entry.file_name().into_string().unwrap();
        if entry.file_type().unwrap().is_file() {
            assert!(NodeFile::from_any_name(&name).is_some(), "{name} in {directory}");
            let name = name.trim_end_matches(".new");
            let numbered = name.strip_prefix("log-").and_then(|rest| rest.split_once('.'));
            names.insert(numbered.map_or(name.to_owned(), |(_, suffix)| format!("log-….{suffix}")));
        }
    }
}

#[tokio::test]
async fn confirmed_nodes_start_with_a_log_directory_and_leave_only_known_files() {
    let (scratch, mut names) = (Scratch::new(), BTreeSet::new());
    let [old, backup, restored, recovered] =
        ["old", "backup", "restored", "recovered"].map(|it| scratch.path(it));
    let mut node = Node::start_at("node1", &[], old.as_ref()).await;
    node.put_with_retries("/kv/owner", "ada").await;
    assert_exit(outcome(conuresh(&node, &["backup", &backup])).await, 0, "");
    node.kill();
    collect_names(&old, &mut names);
    let restore = ["restore", "--from", &backup, "--data-dir", &restored, "--quorum-is-lost"];
    assert_exit(tool(&restore).await, 0, "restored");
    let recover = ["recover", "--data-dir", &old, "--into", &recovered, "--quorum-is-lost"];
    assert_exit(tool(&recover).await, 0, "recovered");

    for data_dir in [restored, recovered] {
        assert_exit(tool(&["confirm-recovery", "--data-dir", &data_dir]).await, 0, "confirmed");
        collect_names(&data_dir, &mut names);
        let log_dir = format!("{data_dir}-log");
        let flag = format!("--set=storage.log_dir={log_dir}");
        let notes = format!("{data_dir}/incoming-notes.txt");
        fs::write(&notes, "of the operator").unwrap();
        let mut node = Node::start_at("node1", &[&flag], data_dir.as_ref()).await;
        assert_eq!(node.get_until(200, "/kv/owner").await.text(), "ada");
        node.kill();
        fs::remove_file(notes).expect("the node has left the file alone");
        let marker = fs::read_to_string(format!("{log_dir}/recovered")).unwrap();
        assert!(!marker.contains("undecided") && !marker.contains("provisional"), "{marker}");
        collect_names(&data_dir, &mut names);
        collect_names(&log_dir, &mut names);
    }
    for name in names {
        let is_described = include_str!("../../docs/FORMAT.md").contains(&format!("`{name}`"));
        assert!(is_described, "docs/FORMAT.md does not name {name}");
    }
}
