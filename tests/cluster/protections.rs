//! A protection stays on until someone turns it off.

use conuredb::api::access::Change;
use conuredb::client::{Credentials, ReadOptions};
use conuredb::types::Condition;

use crate::harness::cluster::{Cluster, RELAXED_TIMEOUTS, client};
use crate::harness::process::{Node, conure_db, new_process, run, until};

const SECRET: &str = "--cluster-secret=open sesame";

async fn status_of(node: &Node, target: &str, token: &str) -> Option<u16> {
    let request = conure_harness::http().build().unwrap().get(format!("{}{target}", node.url()));
    Some(request.bearer_auth(token).send().await.ok()?.status().as_u16())
}

#[tokio::test]
async fn node_does_not_restart_without_its_admin_token_or_its_secret() {
    let token = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&token, "0123456789abcdef").unwrap();
    let with_token = format!("--admin-token-file={}", token.path().display());
    let mut node = Node::start("node1", &[&with_token, SECRET]).await;
    node.kill();
    for (kept, lost) in [(SECRET, "login"), (&*with_token, "cluster_secret")] {
        node.set_flags(&[kept]);
        let output = run(node.command()).await;
        let message = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success()
                && message.contains(&format!("CONURE_DROP_PROTECTIONS={lost}")),
            "{message}"
        );
    }
    let recovered = tempfile::tempdir().unwrap();
    let mut recover = conure_db();
    recover
        .args(["recover", "--quorum-is-lost", "--data-dir"])
        .arg(node.data_dir())
        .arg("--into")
        .arg(recovered.path());
    assert!(run(recover).await.status.success());
    assert_eq!(
        std::fs::read_to_string(recovered.path().join("protections")).unwrap().trim(),
        "login"
    );
    for flags in [&[SECRET, "--drop-protections=login"][..], &[SECRET]] {
        node.set_flags(flags);
        node.restart().await;
        client(vec![node.url()]).put(b"k", "v", Condition::None).await.unwrap();
        node.kill();
    }
}

#[tokio::test]
async fn node_without_a_key_does_not_join_an_encrypted_store() {
    let key = format!("--set=encryption_key={}", "ab".repeat(32));
    let first = Node::start("node1", &[&key]).await;
    let seeds = format!("--seeds={}", first.url());
    let mut second = Node::start_process(new_process("node2", &[&seeds])).await;
    until("the refusal", async || {
        second.log().contains("node2 lacks an encryption key").then_some(())
    })
    .await;
    assert_eq!(first.members().await.unwrap().servers.len(), 1);
    second.kill();
    second.set_flags(&[&seeds, &key]);
    second.restart().await;
    first.wait_for_voters(2).await;
}

#[tokio::test]
async fn first_secret_is_introduced_node_by_node() {
    let mut cluster = Cluster::start(3, &[]).await;
    let writer = cluster.client(0);
    for flags in [&[SECRET, "--cluster-secret-mixed"][..], &[SECRET]] {
        for node in &mut cluster.nodes {
            node.terminate().await;
            node.set_flags(&[flags, RELAXED_TIMEOUTS].concat());
            node.restart().await;
            node.wait_until_ready().await;
            writer.put(b"k", node.url(), Condition::None).await.unwrap();
            let read = client(vec![node.url()]).get(b"k", ReadOptions::default()).await.unwrap();
            assert_eq!(read.unwrap().bytes, node.url());
        }
    }
}

#[tokio::test]
async fn removed_member_serves_no_keys_if_there_are_users() {
    let mut cluster = Cluster::start(3, &[SECRET]).await;
    let (name, password) = ("ada".to_owned(), "open sesame".to_owned());
    let ada = Change::SetUser {
        name: name.clone(),
        roles: Some(vec!["admin".into()]),
        password: Some(password.clone()),
    };
    cluster.client(0).change_access(&ada).await.unwrap();
    let admin = cluster.client(0).with_credentials(&Credentials::Password { user: name, password });
    let token = admin.login(None, None).await.unwrap().token;
    admin.put(b"k", "v", Condition::None).await.unwrap();
    let removed = &mut cluster.nodes[2];
    let has_status = async |node: &Node, expected| {
        (status_of(node, "/kv/k?stale=true", &token).await == Some(expected)).then_some(())
    };
    until("a stale read", async || has_status(removed, 200).await).await;
    admin.remove("node3").await.unwrap();
    until("the refusal", async || has_status(removed, 503).await).await;
    removed.kill();
    removed.restart().await;
    assert_eq!(has_status(removed, 503).await, Some(()));
}
