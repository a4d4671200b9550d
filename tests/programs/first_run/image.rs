//! The environment and the health check of the Dockerfile, without a container engine. `tests/deployment/compose.sh` runs the image.

use std::path::Path;

use conure_harness::node::clean_command;

use crate::programs::first_run::{Process, conure_db, port, run};

const DOCKERFILE: &str = include_str!("../../../Dockerfile");

/// Returns the arguments of the Dockerfile's instruction `name`.
fn instruction(name: &str) -> String {
    let joined = DOCKERFILE.replace("\\\n", " ");
    joined.lines().find_map(|line| line.strip_prefix(name)).unwrap().to_owned()
}

/// Returns the image's health check, as it runs in the container with this host name.
fn health_check(http: u16, host: &Path) -> std::process::Command {
    let check: Vec<String> =
        serde_json::from_str(instruction("HEALTHCHECK ").split_once("CMD").unwrap().1).unwrap();
    let mut command = clean_command(&Path::new("/bin").join(&check[0]));
    command
        .args(&check[1..])
        .env("PATH", Path::new(env!("CARGO_BIN_EXE_conuresh")).parent().unwrap())
        .env("HOSTNAME", host);
    command.env("CONURE_SERVER", format!("127.0.0.1:{http}")).env("CONURE_TOKEN", "expired");
    command
}

#[tokio::test]
async fn health_check_passes_without_credentials_in_both_modes() {
    let dir = tempfile::tempdir().unwrap();
    let (raft, http) = (port(), port());
    let mut node = conure_db(dir.path(), "--node-id=node1 --bootstrap --etcd-addr=none");
    for variable in instruction("ENV ").split_whitespace() {
        let value = match variable.split_once('=').expect("NAME=VALUE") {
            (name, "/data") => (name, "data".to_owned()),
            (name, ":7001") => (name, format!(":{raft}")),
            (name, value) => (name, value.to_owned()),
        };
        node.env(value.0, value.1);
    }
    std::fs::write(dir.path().join("token"), "0123456789abcdef0123456789abcdef").unwrap();
    node.env("CONURE_ADMIN_TOKEN_FILE", "token").env("CONURE_HTTP_ADDR", format!(":{http}"));
    let mut node = Process::spawn(node);
    node.request("GET", http, "/readyz", "").await;

    let conuresh = |arguments: &[String]| {
        let mut command = clean_command(Path::new(env!("CARGO_BIN_EXE_conuresh")));
        command.env("CONURE_SERVER", format!("127.0.0.1:{http}")).args(arguments);
        command.env("CONURE_TOKEN", "expired");
        command
    };
    let (status, output) = run(conuresh(&["status".to_owned()])).await;
    assert!(status == 1 && output.contains("unauthorized"), "{output}");
    let (status, output) = run(health_check(http, dir.path())).await;
    assert_eq!(status, 0, "{output}");
    drop(node);
    assert_ne!(run(health_check(http, dir.path())).await.0, 0);

    let client = port();
    let command = format!(
        "/usr/local/bin/etcd --listen-client-urls=http://127.0.0.1:{client} --listen-peer-urls=http://127.0.0.1:0"
    );
    let mut command = conure_db(dir.path(), &command);
    command.env("HOSTNAME", dir.path());
    let mut member = Process::spawn(command);
    member.request("GET", client, "/readyz", "").await;
    let (status, output) = run(health_check(http, dir.path())).await;
    assert_eq!(status, 0, "{output}");
}

#[tokio::test]
async fn leaderless_node_is_live_and_reports_why_not_ready() {
    let dir = tempfile::tempdir().unwrap();
    let (addresses, http) = crate::programs::first_run::free_addresses();
    let mut node = Process::spawn(conure_db(dir.path(), &format!("{addresses} --bootstrap=false")));
    let health = node.request("GET", http, "/health", "").await;
    let health: serde_json::Value = serde_json::from_str(&health).expect("JSON");
    assert!(health["status"] == "ok" && health["not_ready"][0].is_string(), "{health}");
    for (arguments, expected) in [(&["health", "--live"][..], 0), (&["health"], 1)] {
        let mut command = clean_command(Path::new(env!("CARGO_BIN_EXE_conuresh")));
        command.env("CONURE_SERVER", format!("127.0.0.1:{http}")).args(arguments);
        let (status, output) = run(command).await;
        assert_eq!(status, expected, "{arguments:?}: {output}");
    }
}
