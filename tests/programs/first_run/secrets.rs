//! Mistakes with a secret, whose messages must not repeat it.

use std::path::Path;

use conure_harness::node::clean_command;

use super::{conure_db, run};

#[tokio::test]
async fn messages_do_not_repeat_a_misplaced_secret() {
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in [
        ("colon.yml", "cluster_secret:hunter2"),
        ("key.yml", "node_id: a\ncluster_secret hunter2: x"),
        ("kvs.yml", "seed_nodes: ['http://ada:hunter2@db:1']"),
    ] {
        std::fs::write(dir.path().join(name), text).unwrap();
    }
    let node = [
        "--config colon.yml",
        "--config key.yml",
        "kvs kvs.yml",
        "--set cluster_secret:hunter2",
        "--seeds http://ada:hunter2@db:1",
        "etcd --initial-cluster a=http://ada:hunter2@db:1",
        "init ada:hunter2@db",
    ];
    let shell = [
        "--server http://ada:hunter2/x@db:1 status",
        "login ada hunter2",
        "--password=hunter2 status",
    ];
    let shell = shell.map(|arguments| {
        let mut command = clean_command(Path::new(env!("CARGO_BIN_EXE_conuresh")));
        command.args(arguments.split(' '));
        command
    });
    for command in node.map(|arguments| conure_db(dir.path(), arguments)).into_iter().chain(shell) {
        let (status, output) = run(command).await;
        assert!(status != 0 && !output.is_empty() && !output.contains("hunter2"), "{output}");
    }
}
