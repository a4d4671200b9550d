//! Users: made at one node, known at all; taken away, and gone at once.

use std::process::Command;

use conuredb::client::{Client, ClientOptions, Credentials};
use conuredb::types::Condition;
use futures_util::future::join_all;

use crate::cluster::{CALM, Cluster};
use crate::harness::{Node, conure_db, conuresh, run, until};

const SECRET: &str = "--cluster-secret=open sesame";

/// `conuresh` of somebody who keeps tokens in a home of their own.
struct Person {
    home: tempfile::TempDir,
}

impl Person {
    fn new() -> Person {
        Person { home: tempfile::tempdir().expect("a directory") }
    }

    async fn says(&self, node: &Node, line: &str) -> (Option<i32>, String) {
        let words: Vec<&str> = line.split(' ').collect();
        let mut command = conuresh(node, &words);
        command.env("HOME", self.home.path()).env_remove("XDG_CONFIG_HOME");
        command.current_dir(self.home.path());
        let done = run(command).await;
        let said = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned();
        (done.status.code(), said)
    }

    async fn does(&self, node: &Node, line: &str) -> String {
        let (code, said) = self.says(node, line).await;
        assert_eq!(code, Some(0), "{line}: {said}");
        said
    }

    fn writes(&self, name: &str, text: &str) {
        std::fs::write(self.home.path().join(name), text).expect("a file");
    }
}

/// The status that `curl` shows.
async fn curl(node: &Node, arguments: &[&str], target: &str) -> String {
    let mut command = Command::new("curl");
    command.args(["-s", "-o", "/dev/null", "-w", "%{http_code}"]).args(arguments);
    command.arg(format!("{}{target}", node.url()));
    String::from_utf8_lossy(&run(command).await.stdout).into_owned()
}

#[tokio::test]
async fn a_user_may_do_what_the_roles_allow_at_every_node_and_nothing_after() {
    let cluster = Cluster::start(3, &[SECRET]).await;
    let [one, two, three] = &cluster.nodes[..] else { panic!("three nodes") };
    let ada = Person::new();
    assert!(ada.does(one, "whoami").await.contains("nobody has to sign in"));
    ada.writes("ada.txt", "correct horse\r\n");
    let said = ada.does(one, "user add ada --admin --password-file ada.txt").await;
    assert!(said.contains("from now on everybody signs in, and you are ada here"), "{said}");
    for node in &cluster.nodes {
        until("the node to ask who is there", async || {
            (curl(node, &[], "/kv/a").await == "401").then_some(())
        })
        .await;
    }
    assert_eq!(ada.does(one, "whoami").await, "ada: admin\n");
    let (code, said) = Person::new().says(two, "get k").await;
    assert!(code == Some(1) && said.contains("`login USER` signs in"), "{said}");

    for (line, why) in [
        ("role set app --read app/,", "has a comma too many"),
        ("user roles ada", "name all roles by --role"),
        ("user add eve --per-second 5", "add does not take --per-second"),
        ("user password ada --role app", "password does not take --role"),
        ("role remove app --write app/", "remove does not take --write"),
        ("user rate ada", "name it by --per-second"),
        ("user rate ada --per-second 5/s", "--per-second"),
        ("user rate bob --per-second 5", "there is no user bob"),
        ("user roles bob --role admin", "there is no user bob"),
        ("user password bob --password-file ada.txt", "there is no user bob"),
        ("user add ada --password-file ada.txt", "there is a user ada"),
        ("user remove ada", "nobody could change users any more"),
    ] {
        let (code, said) = ada.says(one, line).await;
        assert!(code != Some(0) && said.contains(why), "{line}: {said}");
    }
    ada.does(one, "role set app --read app/ --write app/").await;
    ada.writes("bob.txt", "battery staple");
    ada.does(one, "user add bob --role app --password-file bob.txt").await;
    let bob = ["-u", "bob:battery staple"];
    // At a node that may not have heard of him.
    for (target, expected) in [
        ("/kv?prefix=app/", "200"),
        ("/kv?prefix=ap", "403"),
        ("/kv?prefix=", "403"),
        ("/watch?start=app/x", "403"),
        ("/status", "403"),
        ("/livez", "200"),
    ] {
        let answer = until("bob to be known", async || {
            Some(curl(three, &bob, target).await).filter(|answer| answer != "401")
        });
        assert_eq!(answer.await, expected, "{target}");
    }
    let txn = [&bob[..], &["-d", r#"{"failure":[{"op":"get","key":"other"}]}"#]].concat();
    assert_eq!(curl(three, &txn, "/txn").await, "403", "though that branch would not run");

    let by =
        Credentials::Password { user: "bob".to_owned(), password: "battery staple".to_owned() };
    let client = Client::new(vec![three.url()], ClientOptions::new(rand::random()));
    let client = client.expect("a good address").signed_in(&by);
    client.put(b"app/1", "v", Condition::None).await.expect("his keys");
    let mut watch = Command::new("curl");
    watch
        .args(["-sN", "-u", "bob:battery staple"])
        .arg(format!("{}/watch?prefix=app/", three.url()));
    let watching = tokio::spawn(run(watch));
    let token = ada.does(one, "token new ada").await;
    let admin = ["-sH", &format!("Authorization: Bearer {}", token.trim())];
    until("the watch to begin", async || {
        let mut metrics = Command::new("curl");
        metrics.args(admin).arg(format!("{}/metrics", three.url()));
        let metrics = run(metrics).await.stdout;
        String::from_utf8_lossy(&metrics).contains("\nconuredb_watchers 1\n").then_some(())
    })
    .await;
    ada.does(one, "user remove bob").await;
    let refused = client.put(b"app/1", "w", Condition::None).await.expect_err("nobody he is");
    assert!(refused.is_code("unauthorized") || refused.is_code("forbidden"), "{refused}");
    let ended = watching.await.expect("it ends");
    let said = String::from_utf8_lossy(&ended.stdout).into_owned();
    assert!(said.contains("forbidden") || said.contains("unauthorized"), "{said}");
}

#[tokio::test]
async fn a_user_with_a_rate_is_slowed_down_until_it_is_taken_away() {
    let node = Node::start("node1", &[]).await;
    node.wait_until_ready().await;
    let ada = Person::new();
    ada.does(&node, "user add ada --admin").await;
    ada.does(&node, "user rate ada --per-second 1").await;
    assert!(ada.does(&node, "user list").await.contains("1/s"));
    let by = format!("Authorization: Bearer {}", ada.does(&node, "token new ada").await.trim());
    let get = async || curl(&node, &["-H", &by], "/kv/k").await;
    until("a refusal", async || (get().await == "429").then_some(())).await;
    // The shell waits for its turn.
    ada.does(&node, "put k v").await;
    ada.does(&node, "user rate ada --per-second 0").await;
    for _ in 0..5 {
        assert_eq!(get().await, "200");
    }
}

#[tokio::test]
async fn with_users_nobody_speaks_as_a_node_of_the_store_beside() {
    for (flags, expected) in [(&[][..], "403"), (&[SECRET], "409")] {
        let mut node = Node::start("node1", &[flags, &["--eventual"]].concat()).await;
        node.wait_until_ready().await;
        Person::new().does(&node, "user add ada --admin").await;
        let forged = ["-d", "what a node would say"];
        assert_eq!(curl(&node, &forged, "/eventual/members/sync").await, expected, "{flags:?}");
        assert!(node.terminate().await.success());
        node.restart().await;
        node.wait_until_ready().await;
        let warnings = node.log_lines("takes nothing from others").len();
        assert_eq!(warnings, usize::from(flags.is_empty()));
    }
}

#[tokio::test]
async fn a_cluster_with_users_lets_nodes_in_and_comes_back_after_a_restart() {
    let flags = [CALM, &[SECRET]].concat();
    let mut first = Node::start("node1", &flags).await;
    first.wait_until_ready().await;
    let ada = Person::new();
    ada.does(&first, "user add ada --admin").await;
    let seeds = format!("--seeds={}", first.url());
    let second = Node::start("node2", &[&flags[..], &["--bootstrap=false", &seeds]].concat()).await;
    until("the second node to be a member", async || {
        ada.does(&first, "members").await.contains("node2").then_some(())
    })
    .await;
    until("the second node to know the users", async || {
        (curl(&second, &[], "/kv/a").await == "401").then_some(())
    })
    .await;
    assert!(first.terminate().await.success());
    first.restart().await;
    first.wait_until_ready().await;
    assert_eq!(curl(&first, &[], "/kv/a").await, "401");
    assert_eq!(ada.does(&first, "whoami").await, "ada: admin\n");
    let kept = ada.home.path().join(".config/conuredb/tokens");
    let kept = std::fs::read_to_string(kept).expect("what `user add` has kept");
    let token = kept.split_whitespace().nth(1).expect("a server and its token");
    let by = ["-H", &format!("Authorization: Bearer {token}")];
    assert_eq!(curl(&first, &by, "/whoami").await, "200");
    ada.does(&first, "logout").await;
    let (code, said) = ada.says(&first, "whoami").await;
    assert!(code == Some(1) && said.contains("sign in first"), "{said}");
    assert_eq!(curl(&first, &by, "/whoami").await, "401", "the token has ended");
}

#[tokio::test]
async fn the_audit_says_what_was_changed_and_who_tried_also_when_the_client_has_left() {
    let node = Node::start("node1", &[]).await;
    node.wait_until_ready().await;
    let ada = Person::new();
    ada.does(&node, "user add ada --admin").await;
    ada.does(&node, "role set app --read app/").await;
    ada.does(&node, "user add bob --role app").await;
    ada.does(&node, "token new bob").await;
    ada.does(&node, "user remove bob").await;
    ada.says(&node, "remove node9").await;
    for about in ["set_role:app", "set_user:bob:app", "bob", "remove_user:bob", "node9"] {
        let line = format!("user=ada about={about}");
        until(&line, async || node.log_lines(&line).into_iter().next()).await;
    }
    // After some guesses the answer takes a second.
    until("a line about a client that has left", async || {
        curl(&node, &["--max-time", "0.3", "-u", "eve:a guess"], "/kv/k").await;
        node.log_lines("user=- tried=eve").into_iter().find(|line| line.contains("status=499"))
    })
    .await;
}

#[tokio::test]
async fn a_flood_of_strangers_gets_few_audit_lines_and_a_count_of_the_rest() {
    let node = Node::start("node1", &[]).await;
    node.wait_until_ready().await;
    Person::new().does(&node, "user add ada --admin").await;
    let mut refused = 0;
    until("a line about those that were left out", async || {
        let replies = join_all((0..50).map(|_| node.get("/kv/stranger"))).await;
        refused += replies.iter().filter(|reply| reply.status == 401).count();
        node.log_lines("more strangers were refused").into_iter().next()
    })
    .await;
    assert!(node.log_lines("key=stranger").len() < refused);
}

#[tokio::test]
async fn a_node_that_is_open_to_others_says_so() {
    let home = tempfile::tempdir().expect("a directory");
    let log = std::fs::File::create(home.path().join("log")).expect("a file");
    let [http, raft] = [(); 2].map(|()| conure_harness::free_port().expect("a free port"));
    let mut command = tokio::process::Command::from(conure_db());
    command.args([format!("--http-addr=:{http}"), format!("--raft-addr=127.0.0.1:{raft}")]);
    command.arg("--etcd-addr=none").current_dir(home.path()).stderr(log).kill_on_drop(true);
    let _node = command.spawn().expect("the program was built");
    until("the warning", async || {
        let log = std::fs::read_to_string(home.path().join("log")).ok()?;
        log.contains("can read and change everything, since nobody has to sign in").then_some(())
    })
    .await;
    let client = Client::new(vec![format!("127.0.0.1:{http}")], ClientOptions::new(rand::random()));
    let client = client.expect("a good address");
    assert!(until("a status", async || client.status().await.ok()).await.open);
}
