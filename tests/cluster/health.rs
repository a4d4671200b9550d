//! The shell and the metrics show the server's verdict. The simulation checks the verdict in every condition.

use std::fs;
use std::time::{Duration, SystemTime};

use rustix::process::Signal;

use crate::cluster::tools::{Scratch, assert_exit, tool};
use crate::harness::cluster::{Cluster, RELAXED_TIMEOUTS};
use crate::harness::process::{Node, conuresh, run, until};

/// Repeats a command until it has this exit code and prints `text`.
async fn wait_for_output(node: &Node, line: &str, code: i32, text: &str) {
    until(&format!("`{line}` to exit with {code} and print {text:?}"), async || {
        let output = run(conuresh(node, &Vec::from_iter(line.split(' ')))).await;
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.code() == Some(code) && printed.contains(text)).then_some(())
    })
    .await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn all_tools_show_a_hung_member_and_a_lost_quorum() {
    let mut cluster = Cluster::start(3, &[]).await;
    let [first, second, third] = &mut cluster.nodes[..] else { unreachable!() };
    wait_for_output(second, "doctor", 0, "Healthy: 3 of 3 voters in service").await;
    wait_for_output(second, "spare --order node2,node3,node1", 0, "OK").await;

    third.signal(Signal::STOP);
    let is_degraded =
        async || (first.metric("conuredb_cluster_health").await == Some(1.0)).then_some(());
    tokio::join!(
        wait_for_output(second, "doctor", 8, "warning [member_unreachable] node3"),
        wait_for_output(second, "status", 0, "Degraded: 2 of 3"),
        wait_for_output(second, "members", 0, "Degraded: 2 of 3"),
        wait_for_output(second, "top --once -o json", 0, r#""verdict":"degraded""#),
        wait_for_output(second, "--timeout 1s spare --order node2", 1, "node3 is unreachable"),
        wait_for_output(second, "spare --order n1,n2", 1, "names no member"),
        until("the metric of a node that nobody asks", is_degraded),
    );

    third.kill();
    first.kill();
    wait_for_output(second, "doctor", 9, "critical [no_quorum]").await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn spare_approves_nothing_through_a_node_that_sees_no_other() {
    let cluster = Cluster::start(3, &[]).await;
    cluster.nodes[..2].iter().for_each(|node| node.signal(Signal::STOP));
    tokio::join!(
        wait_for_output(&cluster.nodes[2], "doctor", 10, "[cut_off]"),
        wait_for_output(
            &cluster.nodes[2],
            "--timeout 5s spare --order node1,node2",
            1,
            "ask another member"
        ),
    );
}

#[tokio::test]
async fn doctor_asks_the_next_server_if_the_first_cannot_tell() {
    let cluster = Cluster::start(2, &[]).await;
    let [member, removed] = &cluster.nodes[..] else { unreachable!() };
    wait_for_output(member, "remove --match node2", 0, "OK").await;
    wait_for_output(removed, "doctor", 10, "[not_a_member]").await;
    wait_for_output(removed, &format!("--server {} doctor", member.url()), 0, "Healthy").await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn spare_refuses_a_member_whose_files_would_not_let_it_start() {
    let (cluster, scratch) = (Cluster::start(2, &[]).await, Scratch::new());
    let [settings, key, secret] = ["settings.yml", "key", "secret"].map(|name| scratch.path(name));
    let (first, with_key) = (&cluster.nodes[0], format!("encryption_key_file: {key}\n"));
    fs::write(&settings, &with_key).unwrap();
    fs::write(&key, "1".repeat(64)).unwrap();
    fs::write(&secret, "another secret").unwrap();
    // A store that has no data yet would refuse the node with the key.
    cluster.client(0).put(b"k", "v", conuredb::types::Condition::None).await.unwrap();
    let _third = Node::start("node3", &["--config", &settings, "--seeds", &first.url()]).await;
    first.wait_for_voters(3).await;
    let spare = "--timeout 1s spare --order node3";
    for (path, text, reason) in [
        (&key, "2".repeat(64), "no longer among its keys"),
        (&settings, "encryption_key_command: 'false'".into(), "false failed"),
        (&settings, format!("{with_key}quota_byte: 1"), "quota_byte"),
        (&settings, format!("{with_key}cluster_secret_file: {secret}"), "secrets differ"),
        (&settings, format!("{with_key}tls_dir: {secret}"), "ca.crt"),
        (
            &settings,
            format!("{with_key}storage: {{log_dir: {secret}.d}}"),
            "where its files are not",
        ),
        (&settings, format!("{with_key}bare_http_addr: {}", first.http_addr()), "cannot listen"),
    ] {
        let original = fs::read(path).unwrap();
        fs::write(path, text).unwrap();
        wait_for_output(first, spare, 1, reason).await;
        fs::write(path, original).unwrap();
        wait_for_output(first, spare, 0, "OK").await;
    }
    fs::remove_file(&key).unwrap();
    wait_for_output(first, "doctor", 8, "[cannot_restart] node3").await;
    wait_for_output(first, "spare --order node1,node2", 0, "OK").await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn every_node_names_recover_when_two_members_return_empty_and_that_ends_it() {
    let (mut cluster, scratch) = (Cluster::start(3, RELAXED_TIMEOUTS).await, Scratch::new());
    cluster.nodes[1..].iter_mut().for_each(Node::kill);
    for node in &mut cluster.nodes[1..] {
        node.wipe();
        node.restart().await;
    }
    for node in &cluster.nodes {
        wait_for_output(node, "doctor", 9, "`conure-db recover`").await;
    }
    let (survivor, old) = (&mut cluster.nodes[0], scratch.path("old"));
    survivor.kill();
    fs::rename(survivor.data_dir(), &old).unwrap();
    let into = survivor.data_dir().to_str().unwrap();
    assert_exit(
        tool(&["recover", "--data-dir", &old, "--into", into, "--quorum-is-lost"]).await,
        0,
        "",
    );
    survivor.restart().await;
    wait_for_output(survivor, "doctor", 0, "Healthy: 3 of 3").await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn certificate_is_reported_in_the_last_fifth_of_its_lifetime_until_it_is_renewed() {
    let scenario = async |days_used: u32, days_left: u32, is_overdue: bool| {
        let (scratch, day) = (Scratch::new(), Duration::from_hours(24));
        let cert = async |words: &[&str]| {
            assert_exit(
                tool(&[&["cert"], words, &["--dir", &scratch.path("")]].concat()).await,
                0,
                "",
            );
        };
        cert(&["ca"]).await;
        cert(&["node", "node1"]).await;
        let read = |name| fs::read_to_string(scratch.path(name)).unwrap();
        let [ca_key, key] =
            ["ca.key", "node1/tls.key"].map(|it| rcgen::KeyPair::from_pem(&read(it)).unwrap());
        let issuer = rcgen::Issuer::from_ca_cert_pem(&read("ca.crt"), ca_key).unwrap();
        let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth];
        params.not_before = (SystemTime::now() - days_used * day).into();
        params.not_after = (SystemTime::now() + days_left * day).into();
        fs::write(scratch.path("node1/tls.crt"), params.signed_by(&key, &issuer).unwrap().pem())
            .unwrap();
        let https = format!("--https-addr=127.0.0.1:{}", conure_harness::free_port().unwrap());
        let node = Node::start("node1", &["--tls-dir", &scratch.path("node1"), &https]).await;
        until("the metric", async || {
            node.metric("conuredb_tls_renew_by_seconds").await.filter(|it| *it > 0.0)
        })
        .await;
        if is_overdue {
            wait_for_output(&node, "doctor", 8, "[certificate_expiring]").await;
            cert(&["node", "node1", "127.0.0.1", "--force"]).await;
        }
        wait_for_output(&node, "doctor", 0, "Healthy").await;
        assert_eq!(!node.log_lines("renew the certificate").is_empty(), is_overdue);
    };
    tokio::join!(
        scenario(0, 7, false),
        scenario(6, 1, true),
        scenario(330, 35, false),
        scenario(340, 25, true)
    );
}
