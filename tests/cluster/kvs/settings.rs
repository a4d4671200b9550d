//! Settings and files that a KVS node must not forget or misread.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use serde_json::{Value, json};

use super::directories::conure_db;
use super::tools::{shell_at, until_shell_prints};
use super::users::{add_user, must_run};
use crate::harness::kvs::KvsNodes;
use crate::harness::process::{Node, run, until};

async fn wait_until_ready(nodes: &KvsNodes, id: usize) {
    nodes.wait_for(id, "/readyz?verbose", |it| it["status"] == "ready").await;
}

#[tokio::test]
async fn generated_file_keeps_the_protections_and_their_loss_stops_the_node() {
    let mut nodes = KvsNodes::new(2);
    let (dir, server) = (nodes.work_dir.path().to_owned(), nodes.address(1));
    add_user(&nodes, "ada --admin").await;
    must_run(&nodes, "cert ca").await;
    must_run(&nodes, "cert node node1 127.0.0.1").await;
    // The missing key stops the first start after it has written the file, and before it binds the default port.
    let variables = [
        ("CONURE_NODE_ID", "node1"),
        ("CONURE_USERS_FILE", "users.yaml"),
        ("CONURE_CLUSTER_SECRET", "a \"secret\": #1"),
        ("CONURE_TLS_DIR", "certs/node1"),
        ("CONURE_HTTPS_ADDR", &nodes.address(2)),
        ("CONURE_ENCRYPTION_KEY_FILE", "key"),
    ];
    nodes.start_with(1, &variables.map(|(name, value)| (name, value.to_owned())));
    nodes.processes[0].take().unwrap().wait().unwrap();
    let file = dir.join("node1.yaml");
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    let port = format!("port: {}", server.rsplit(':').next().unwrap());
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("port: 8080", &port)).unwrap();
    fs::write(dir.join("key"), "ab".repeat(32)).unwrap();
    let shown = must_run(&nodes, "kvs node1.yaml --check-config").await;
    assert!(shown.contains("encryption_key_file") && !shown.contains("#1"), "{shown}");
    nodes.start(1);
    nodes.wait_for(1, "/kv/k", |problem| problem["code"] == "unauthorized").await;

    nodes.configure(1, 0, "encryption_key_file: key");
    nodes.kill(1);
    for _restart in 0..2 {
        let (succeeded, output) = conure_db(&nodes, "kvs node1.yaml").await;
        assert!(
            !succeeded && output.contains("DROP_PROTECTIONS=login,cluster_secret,tls"),
            "{output}"
        );
    }
    nodes.start_with(1, &[("CONURE_DROP_PROTECTIONS", "login,cluster_secret,tls".into())]);
    wait_until_ready(&nodes, 1).await;
    nodes.kill(1);
    nodes.start(1);
    until_shell_prints(&dir, &server, "doctor", "Healthy").await;
}

#[tokio::test]
async fn node_without_a_key_gets_no_data_of_an_encrypted_store() {
    let mut nodes = KvsNodes::new(2);
    fs::write(nodes.work_dir.path().join("key"), "ab".repeat(32)).unwrap();
    nodes.configure(1, 0, "encryption_key_file: key");
    nodes.start(1);
    wait_until_ready(&nodes, 1).await;
    nodes.put(1, "secret", &json!("hunter2")).await;
    nodes.configure(2, 1, "");
    nodes.start(2);
    until("the refusal", async || {
        nodes.log(2).contains("node2 lacks an encryption key").then_some(())
    })
    .await;
    assert_ne!(nodes.get(2, "/kv/secret").await, json!("hunter2"));
    nodes.kill(2);
    nodes.configure(2, 1, "encryption_key_file: key");
    nodes.start(2);
    nodes.wait_for(2, "/kv/secret", |value| value.to_string().contains("hunter2")).await;
}

#[tokio::test]
async fn clash_of_ports_names_the_setting() {
    let mut nodes = KvsNodes::new(2);
    must_run(&nodes, "cert ca").await;
    must_run(&nodes, "cert node node1 127.0.0.1").await;
    nodes.configure(
        1,
        0,
        "tls_dir: certs/node1\nhttps_addr: ':0'\nhttp_advertise_addr: http://127.0.0.1:1",
    );
    nodes.start(1);
    wait_until_ready(&nodes, 1).await;
    nodes.configure(1, 0, "data_dir: other");
    assert!(
        conure_db(&nodes, "kvs node1.yaml")
            .await
            .1
            .contains("bind_address and port: cannot listen")
    );
    must_run(&nodes, "cert node node2 127.0.0.1").await;
    for (owner, setting) in [(1, "CONURE_HTTPS_ADDR"), (2, "port (file node2.yaml)")] {
        nodes.configure(
            2,
            0,
            &format!("tls_dir: certs/node2\nhttps_addr: {}", nodes.address(owner)),
        );
        let (succeeded, output) = conure_db(&nodes, "kvs node2.yaml").await;
        assert!(!succeeded && output.contains(setting), "{output}");
    }
}

#[tokio::test]
async fn no_empty_node_is_created_beside_the_data_that_was_meant() {
    let mut nodes = KvsNodes::start_all(2);
    let dir = nodes.work_dir.path().to_owned();
    nodes.put(2, "k", &json!(1)).await;
    [1, 2].into_iter().for_each(|id| nodes.kill(id));
    let assert_refused = async |file: &str, cause: &str| {
        let (succeeded, output) = conure_db(&nodes, &format!("kvs {file}")).await;
        assert!(!succeeded && output.contains(cause), "{file}: {output}");
    };
    assert_refused("nod1.yaml", "./data/node1 and ./data/node2").await;
    assert_refused("node1.yml", "but node1.yaml does").await;
    assert!(!dir.join("nod1.yaml").exists());
    fs::write(dir.join("renamed.yaml"), "node_id: renamed").unwrap();
    assert_refused("renamed.yaml", "set node_id to its name").await;
    fs::create_dir_all(dir.join("original/badger")).unwrap();
    fs::write(dir.join("original/badger/000001.vlog"), "").unwrap();
    fs::rename(dir.join("data/node1"), dir.join("data/restored")).unwrap();
    for (setting, cause) in [
        ("", "and ./data/restored"),
        ("data_dir: data/restored", "is itself the directory of node node1"),
        ("data_dir: original", "BadgerDB"),
    ] {
        nodes.configure(1, 0, setting);
        assert_refused("node1.yaml", cause).await;
    }
    for name in ["data", "node2.yaml"] {
        fs::rename(dir.join(name), dir.join("original").join(name)).unwrap();
    }
    assert_refused("original/node2.yaml", "starts at the working directory").await;
    fs::create_dir(dir.join("original/node1")).unwrap();
    nodes.start(1);
    wait_until_ready(&nodes, 1).await;
}

#[tokio::test]
async fn login_during_a_rotation_is_valid_with_either_secret() {
    let mut nodes = KvsNodes::new(4);
    let password = add_user(&nodes, "ada --admin").await;
    for (id, secret, former) in
        [(1, "old", ""), (2, "new", "old"), (3, "new", ""), (4, "other", "")]
    {
        nodes.configure(id, 0, &format!("users_file: users.yaml\ncluster_secret: {secret}"));
        nodes.start_with(
            id,
            &Vec::from_iter((id == 2).then(|| ("CONURE_FORMER_CLUSTER_SECRET", former.into()))),
        );
        wait_until_ready(&nodes, id).await;
    }
    let url = |id, path| format!("http://{}/{path}", nodes.address(id));
    for (issuer, expected) in
        [(1, [200, 200, 401, 401]), (2, [200, 200, 200, 401]), (3, [401, 200, 200, 401])]
    {
        let login =
            nodes.http.post(url(issuer, "login")).basic_auth("ada", Some(&password)).body("{}");
        let issued: Value =
            serde_json::from_str(&login.send().await.unwrap().text().await.unwrap()).unwrap();
        for (id, status) in (1..).zip(expected) {
            let request =
                nodes.http.get(url(id, "whoami")).bearer_auth(issued["token"].as_str().unwrap());
            assert_eq!(request.send().await.unwrap().status(), status, "from {issuer} at {id}");
        }
    }
}

#[tokio::test]
async fn file_that_has_set_a_password_logs_in() {
    let mut nodes = KvsNodes::new(1);
    let dir = nodes.work_dir.path().to_owned();
    let file = dir.join("password");
    fs::write(
        &file,
        Vec::from_iter("\u{feff}password \r\n".encode_utf16().flat_map(u16::to_le_bytes)),
    )
    .unwrap();
    add_user(&nodes, "ada --admin --password-file password").await;
    nodes.configure(1, 0, "users_file: users.yaml");
    nodes.start(1);
    until_shell_prints(&dir, &nodes.address(1), "login ada --password-file password", "in as ada")
        .await;
    let raft = Node::start("node1", &["--root-password-file", file.to_str().unwrap()]).await;
    assert!(
        shell_at(&dir, &raft.url(), "login root --password-file password")
            .await
            .contains("in as root")
    );

    let users = dir.join("users.yaml");
    fs::write(&users, fs::read_to_string(&users).unwrap() + "  007: {}\n").unwrap();
    until_shell_prints(&dir, &nodes.address(1), "doctor", "reads the name 007 as 7").await;
    let mut piped = Command::new("sh");
    piped
        .current_dir(&dir)
        .args(["-c", "echo password | ./kvs add-user bob --admin --users-file users.yaml"]);
    let warnings = String::from_utf8(run(piped).await.stderr).unwrap();
    assert!(warnings.contains("--password-file -") && warnings.contains("007 as 7"), "{warnings}");
}
