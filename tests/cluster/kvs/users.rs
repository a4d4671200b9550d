//! Users from a file: logins on any node, rereads, and replication over TLS through a partition.

use std::fs;

use conure_harness::free_port;
use reqwest::Method;
use serde_json::json;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::directories::conure_db;
use super::tools::{shell_at, until_shell_prints};
use crate::harness::kvs::KvsNodes;
use crate::harness::process::until;

const ROLES: &str = "# Ours.\nroles:\n  shop: {read: [shop/], write: [shop/]}\n";

pub async fn must_run(nodes: &KvsNodes, arguments: &str) -> String {
    let (succeeded, output) = conure_db(nodes, arguments).await;
    assert!(succeeded, "{arguments}: {output}");
    output
}

/// Adds a user to `users.yaml`, and returns its generated password or token.
pub async fn add_user(nodes: &KvsNodes, arguments: &str) -> String {
    let output =
        must_run(nodes, &format!("kvs add-user {arguments} --users-file users.yaml")).await;
    output.lines().next().unwrap().to_owned()
}

/// Forwards connections to `target` while the link is up, and returns its own URL.
async fn start_link(target: String, is_up: watch::Receiver<bool>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut peer, _)) = listener.accept().await {
            let (target, mut is_up) = (target.clone(), is_up.clone());
            tokio::spawn(async move {
                let forward = async {
                    copy_bidirectional(&mut peer, &mut TcpStream::connect(target).await?).await
                };
                tokio::select! {
                    biased;
                    _ = is_up.wait_for(|is_up| !is_up) => {}
                    _ = forward => {}
                }
            });
        }
    });
    url
}

#[tokio::test]
async fn three_nodes_with_users_and_tls_survive_a_partition() {
    let (mut nodes, links, mut seed) = (KvsNodes::new(3), watch::Sender::new(true), None);
    let dir = nodes.work_dir.path().to_owned();
    let distribute =
        |id: usize| fs::copy(dir.join("users.yaml"), dir.join(format!("users{id}"))).unwrap();
    fs::write(dir.join("users.yaml"), ROLES).unwrap();
    add_user(&nodes, "ada --admin").await;
    add_user(&nodes, "bob --role shop").await;
    for arguments in ["cert ca", "cert user ada"] {
        must_run(&nodes, arguments).await;
    }
    for id in 1..=3 {
        must_run(&nodes, &format!("cert node node{id} 127.0.0.1")).await;
        distribute(id);
        let url = start_link(nodes.address(id), links.subscribe()).await;
        nodes.configure(id, 0, &format!("users_file: users{id}"));
        let environment = [
            ("CONURE_TLS_DIR", format!("certs/node{id}")),
            ("CONURE_CLIENT_CERT_AUTH", "true".into()),
            ("CONURE_HTTPS_ADDR", format!("127.0.0.1:{}", free_port().unwrap())),
            ("CONURE_SEEDS", seed.get_or_insert(url.clone()).clone()),
            ("CONURE_HTTP_ADVERTISE_ADDR", url),
        ];
        nodes.start_with(id, &environment);
    }
    let tls = "--ca certs/ca.crt --cert certs/ada/tls.crt --key certs/ada/tls.key";
    let urls = [1, 2, 3].map(|id| format!("https://{}", nodes.address(id)));
    let expect = async |id: usize, line: &str, text: &str| {
        until_shell_prints(&dir, &urls[id - 1], &format!("{tls} {line}"), text).await
    };
    for id in 1..=3 {
        expect(id, "doctor", "Healthy: 3 of 3").await;
    }

    links.send_replace(false);
    expect(1, "doctor", "Degraded: 1 of 3").await;
    // The token of a login on one side is valid on the other.
    let output = expect(1, "token new bob", "conure_").await;
    let token = output.lines().next().unwrap();
    let as_bob = |line: &str| format!("CONURE_TOKEN={token} {line}");
    expect(1, &as_bob("put shop/color red"), "OK").await;
    expect(3, &as_bob("put shop/color blue"), "OK").await;
    expect(3, &as_bob("put other 1"), "403 forbidden").await;
    expect(1, "get shop/color", "red").await;
    fs::write(dir.join("password"), add_user(&nodes, "bob --replace").await).unwrap();
    distribute(1);
    expect(1, &as_bob("get shop/color"), "401 unauthorized").await;

    links.send_replace(true);
    expect(1, "get shop/color", "blue").await;
    expect(3, "doctor", "[users_mismatch] node1").await;
    expect(1, &as_bob("get shop/color"), "401 unauthorized").await;
    for id in [2, 3] {
        distribute(id);
        expect(id, &as_bob("get shop/color"), "401 unauthorized").await;
    }
    expect(3, "doctor", "Healthy: 3 of 3").await;

    let output = expect(1, "token new bob", "conure_").await;
    let token = output.lines().next().unwrap();
    nodes.kill(1);
    let line = format!("CONURE_TOKEN={token} {tls} whoami");
    assert_eq!(shell_at(&dir, &urls.join(","), &line).await, "bob: shop\n");
    expect(2, "login bob --password-file password", "in as bob").await;
    assert!(fs::read_to_string(dir.join("users.yaml")).unwrap().starts_with(ROLES));
}

#[tokio::test]
async fn invalid_file_keeps_the_rules_and_stops_a_start() {
    let mut nodes = KvsNodes::new(2);
    let (dir, server) = (nodes.work_dir.path().to_owned(), nodes.address(1));
    let token = add_user(&nodes, "ada --admin --token").await;
    let expect = async |line: &str, text: &str| {
        until_shell_prints(&dir, &server, &format!("CONURE_TOKEN={token} {line}"), text).await
    };
    (1..=2).for_each(|id| nodes.configure(id, id - 1, "users_file: users.yaml"));
    let (succeeded, output) = conure_db(&nodes, "kvs node2.yaml").await;
    assert!(!succeeded && output.contains("must authenticate each other"), "{output}");
    nodes.start(1);
    expect("put a 1", "OK").await;
    expect("user remove ada", "users_file").await;
    assert_eq!(nodes.request(1, Method::POST, "/members/sync", "x").await.0, 403);
    assert!(nodes.log(1).lines().any(|line| line.contains("audit") && line.contains("ada")));

    let (file, valid) =
        (dir.join("users.yaml"), fs::read_to_string(dir.join("users.yaml")).unwrap());
    fs::write(&file, "").unwrap();
    expect("doctor", "users_file_invalid").await;
    assert_eq!(nodes.get(1, "/kv/a").await["code"], json!("unauthorized"));
    for arguments in ["kvs node1.yaml", "kvs node1.yaml --check-config"] {
        let (succeeded, output) = conure_db(&nodes, arguments).await;
        assert!(!succeeded && output.contains("users.yaml: it has no users"), "{output}");
    }
    fs::write(&file, valid.clone() + "  nobody:\n    roles: []\n").unwrap();
    expect("doctor", "notice [users_file_mistake]").await;
    fs::write(&file, valid + "    rate: 1\n").unwrap();
    expect("doctor", "Healthy").await;
    until("the rate limit", async || {
        let request = nodes.http.get(format!("http://{server}/kv/a")).bearer_auth(&token);
        (request.send().await.unwrap().status() == 429).then_some(())
    })
    .await;
}
