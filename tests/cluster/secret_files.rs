//! Files with secrets that are replaced while a node runs.

use std::fs;

use tempfile::NamedTempFile;

use crate::harness::process::{Node, conuresh, run, until};

const OLD: &str = "the-first-secret-of-this-test";
const NEW: &str = "the-second-secret-of-this-test";

async fn start_with_file(flag: &str) -> (Node, NamedTempFile) {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, OLD).unwrap();
    let node = Node::start("node1", &[&format!("{flag}={}", file.path().display())]).await;
    (node, file)
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn new_admin_token_replaces_the_old_one_and_ends_its_watches() {
    let (node, file) = start_with_file("--admin-token-file").await;
    let client = conure_harness::http().build().unwrap();
    let get = async |target: &str, token: &str| {
        client.get(format!("{}{target}", node.url())).bearer_auth(token).send().await.unwrap()
    };
    let watch = get("/watch?prefix=a", OLD).await;
    assert_eq!(watch.status(), 200);

    fs::write(&file, "short").unwrap();
    until("the refusal", async || node.log().contains("keeping the previous").then_some(())).await;
    for target in ["/status", "/kv?prefix=a"] {
        assert_eq!(get(target, OLD).await.status(), 200);
    }

    fs::write(&file, format!("\u{feff}{NEW}\r\n")).unwrap();
    until("the new token", async || (get("/status", NEW).await.status() == 200).then_some(()))
        .await;
    assert_eq!(get("/status", OLD).await.status(), 401);
    let events = watch.text().await.unwrap();
    assert!(events.contains("the admin token has been replaced"), "{events}");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn health_asks_for_a_restart_while_the_cluster_secret_differs_from_its_file() {
    let (node, file) = start_with_file("--cluster-secret-file").await;
    for (secret, is_needed) in [(NEW, true), (OLD, false)] {
        fs::write(&file, secret).unwrap();
        until("the change of the health", async || {
            let report = String::from_utf8(run(conuresh(&node, &["doctor"])).await.stdout).unwrap();
            let is_asked = report.contains("The cluster_secret_file of node1 has changed");
            (!report.is_empty() && is_asked == is_needed).then_some(())
        })
        .await;
    }
}
