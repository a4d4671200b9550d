//! Users and permissions: a user created at one node is known at all nodes, and revocation takes effect immediately.

use std::process::Command;

use conuredb::client::{Client, ClientOptions, Credentials};
use conuredb::types::Condition;
use futures_util::future::join_all;

use crate::harness::cluster::{Cluster, RELAXED_TIMEOUTS};
use crate::harness::process::{Node, conure_db, conuresh, run, until};

const SECRET: &str = "--cluster-secret=open sesame";

/// A `conuresh` user with a separate home directory for tokens.
struct ShellUser {
    home: tempfile::TempDir,
}

impl ShellUser {
    fn new() -> ShellUser {
        ShellUser { home: tempfile::tempdir().unwrap() }
    }

    async fn try_run(&self, node: &Node, line: &str) -> (Option<i32>, String) {
        let words: Vec<&str> = line.split(' ').collect();
        let mut command = conuresh(node, &words);
        command.env("HOME", self.home.path()).env_remove("XDG_CONFIG_HOME");
        command.current_dir(self.home.path());
        let result = run(command).await;
        let output = String::from_utf8_lossy(&[result.stdout, result.stderr].concat()).into_owned();
        (result.status.code(), output)
    }

    async fn run_ok(&self, node: &Node, line: &str) -> String {
        let (code, output) = self.try_run(node, line).await;
        assert_eq!(code, Some(0), "{line}: {output}");
        output
    }

    async fn new_token(&self, node: &Node, user: &str) -> String {
        let output = self.run_ok(node, &format!("token new {user}")).await;
        output.lines().next().unwrap().to_owned()
    }

    fn write_file(&self, name: &str, text: &str) {
        std::fs::write(self.home.path().join(name), text).unwrap();
    }
}

/// Runs `curl` and returns the HTTP status.
async fn curl(node: &Node, arguments: &[&str], target: &str) -> String {
    let mut command = Command::new("curl");
    command.args(["-s", "-o", "/dev/null", "-w", "%{http_code}"]).args(arguments);
    command.arg(format!("{}{target}", node.url()));
    String::from_utf8_lossy(&run(command).await.stdout).into_owned()
}

#[tokio::test]
async fn shell_proves_the_current_password_of_a_user() {
    let node = Node::start("node1", &[]).await;
    let shell = ShellUser::new();
    shell.write_file("old", "correct horse");
    shell.write_file("new", "battery staple");
    for line in [
        "user add ada --admin",
        "user add bob --password-file old",
        "login bob --password-file old",
    ] {
        shell.run_ok(&node, line).await;
    }
    let change = "user password bob --password-file new";
    let (code, output) = shell.try_run(&node, change).await;
    assert!(code == Some(1) && output.contains("--current-password-file"), "{output}");
    shell.run_ok(&node, &format!("{change} --current-password-file old")).await;
    shell.run_ok(&node, "login bob --password-file new").await;
}

#[tokio::test]
#[ignore = "needs curl"]
async fn roles_apply_on_every_node_until_user_is_removed() {
    let cluster = Cluster::start(3, &[SECRET]).await;
    let [one, two, three] = &cluster.nodes[..] else { panic!("three nodes") };
    let ada = ShellUser::new();
    assert!(ada.run_ok(one, "whoami").await.contains("nobody has to sign in"));
    ada.write_file("ada.txt", "correct horse\r\n");
    let output = ada.run_ok(one, "user add ada --admin --password-file ada.txt").await;
    assert!(output.contains("Authentication enabled. Logged in as \"ada\"."), "{output}");
    for node in &cluster.nodes {
        until("the node to require authentication", async || {
            (curl(node, &[], "/kv/a").await == "401").then_some(())
        })
        .await;
    }
    assert_eq!(ada.run_ok(one, "whoami").await, "ada: admin\n");
    let (code, output) = ShellUser::new().try_run(two, "get k").await;
    assert!(code == Some(1) && output.contains("log in with `login USER`"), "{output}");

    for (line, expected) in [
        ("role set app --read app/,", "remove the extra comma"),
        ("user roles ada", "--role is missing"),
        ("user add eve --per-second 5", "add does not accept --per-second"),
        ("user password ada --role app", "password does not accept --role"),
        ("role remove app --write app/", "remove does not accept --write"),
        ("user rate ada", "--per-second is required"),
        ("user rate ada --per-second 5/s", "--per-second"),
        ("user rate bob --per-second 5", "user bob does not exist"),
        ("user roles bob --role admin", "user bob does not exist"),
        ("user password bob --password-file ada.txt", "user bob does not exist"),
        ("user add ada --password-file ada.txt", "user ada already exists"),
        ("user remove ada", "this change would leave no admin"),
    ] {
        let (code, output) = ada.try_run(one, line).await;
        assert!(code != Some(0) && output.contains(expected), "{line}: {output}");
    }
    ada.run_ok(one, "role set app --read app/ --write app/").await;
    ada.write_file("bob.txt", "battery staple");
    ada.run_ok(one, "user add bob --role app --password-file bob.txt").await;
    let bob = ["-u", "bob:battery staple"];
    // Use a node that may not have applied the creation of the user yet.
    for (target, expected) in [
        ("/kv?prefix=app/", "200"),
        ("/kv?prefix=ap", "403"),
        ("/kv?prefix=app/&usage", "200"),
        ("/kv?prefix=ap&usage", "403"),
        ("/kv?prefix=", "403"),
        ("/watch?start=app/x", "403"),
        ("/status", "403"),
        ("/livez", "200"),
    ] {
        let status = until("bob to be known", async || {
            Some(curl(three, &bob, target).await).filter(|status| status != "401")
        });
        assert_eq!(status.await, expected, "{target}");
    }
    let txn = [&bob[..], &["-d", r#"{"failure":[{"op":"get","key":"other"}]}"#]].concat();
    assert_eq!(
        curl(three, &txn, "/txn").await,
        "403",
        "a branch must be authorized even if it would not run"
    );

    let credentials =
        Credentials::Password { user: "bob".to_owned(), password: "battery staple".to_owned() };
    let client = Client::new(vec![three.url()], ClientOptions::new(rand::random()));
    let client = client.unwrap().with_credentials(&credentials);
    client.put(b"app/1", "v", Condition::None).await.expect("bob may write his own keys");
    let mut watch = Command::new("curl");
    watch
        .args(["-sN", "-u", "bob:battery staple"])
        .arg(format!("{}/watch?prefix=app/", three.url()));
    let watch_task = tokio::spawn(run(watch));
    let token = ada.new_token(one, "ada").await;
    let admin = ["-sH", &format!("Authorization: Bearer {token}")];
    until("the watch to begin", async || {
        let mut metrics = Command::new("curl");
        metrics.args(admin).arg(format!("{}/metrics", three.url()));
        let metrics = run(metrics).await.stdout;
        String::from_utf8_lossy(&metrics).contains("\nconuredb_watchers 1\n").then_some(())
    })
    .await;
    ada.run_ok(one, "user remove bob").await;
    let refused =
        client.put(b"app/1", "w", Condition::None).await.expect_err("the user was removed");
    assert!(refused.is_code("unauthorized") || refused.is_code("forbidden"), "{refused}");
    let watch_output = watch_task.await.unwrap();
    let output = String::from_utf8_lossy(&watch_output.stdout).into_owned();
    assert!(output.contains("forbidden") || output.contains("unauthorized"), "{output}");
}

#[tokio::test]
#[ignore = "needs curl"]
async fn rate_limit_applies_until_removed() {
    let node = Node::start("node1", &[]).await;
    let ada = ShellUser::new();
    ada.run_ok(&node, "user add ada --admin").await;
    ada.run_ok(&node, "user rate ada --per-second 1").await;
    assert!(ada.run_ok(&node, "user list").await.contains("1/s"));
    let auth_header = format!("Authorization: Bearer {}", ada.new_token(&node, "ada").await);
    let get = async || curl(&node, &["-H", &auth_header], "/kv/k").await;
    until("a refusal", async || (get().await == "429").then_some(())).await;
    // The shell waits out the rate limit.
    ada.run_ok(&node, "put k v").await;
    ada.run_ok(&node, "user rate ada --per-second 0").await;
    for _ in 0..5 {
        assert_eq!(get().await, "200");
    }
}

#[tokio::test]
#[ignore = "needs curl"]
async fn eventual_sync_refuses_unauthenticated_peers_when_users_exist() {
    for (flags, expected) in [(&[][..], "403"), (&[SECRET], "409")] {
        let mut node = Node::start("node1", &[flags, &["--eventual"]].concat()).await;
        ShellUser::new().run_ok(&node, "user add ada --admin").await;
        let forged_sync_body = ["-d", "what a node would say"];
        assert_eq!(
            curl(&node, &forged_sync_body, "/eventual/members/sync").await,
            expected,
            "{flags:?}"
        );
        assert!(node.terminate().await.success());
        node.restart().await;
        node.wait_until_ready().await;
        let warnings = node.log_lines("rejects replication from other nodes").len();
        assert_eq!(warnings, usize::from(flags.is_empty()));
    }
}

#[tokio::test]
#[ignore = "needs curl"]
async fn cluster_with_users_admits_nodes_and_survives_restart() {
    let flags = [RELAXED_TIMEOUTS, &[SECRET]].concat();
    let mut first = Node::start("node1", &flags).await;
    first.wait_until_ready().await;
    let ada = ShellUser::new();
    ada.run_ok(&first, "user add ada --admin").await;
    let seeds = format!("--seeds={}", first.url());
    let second = Node::start("node2", &[&flags[..], &["--bootstrap=false", &seeds]].concat()).await;
    until("the second node to be a member", async || {
        ada.run_ok(&first, "members").await.contains("node2").then_some(())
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
    assert_eq!(ada.run_ok(&first, "whoami").await, "ada: admin\n");
    let token_file = ada.home.path().join(".config/conuredb/tokens");
    let tokens = std::fs::read_to_string(token_file).expect("the token file that `user add` wrote");
    let token = tokens.split_whitespace().nth(1).expect("a server and its token");
    let auth_header = ["-H", &format!("Authorization: Bearer {token}")];
    assert_eq!(curl(&first, &auth_header, "/whoami").await, "200");
    ada.run_ok(&first, "logout").await;
    let (code, output) = ada.try_run(&first, "whoami").await;
    assert!(code == Some(1) && output.contains("authentication required"), "{output}");
    assert_eq!(curl(&first, &auth_header, "/whoami").await, "401", "logout must revoke the token");
}

#[tokio::test]
#[ignore = "needs curl"]
async fn audit_log_records_admin_requests_and_abandoned_logins() {
    let node = Node::start("node1", &[]).await;
    let ada = ShellUser::new();
    ada.run_ok(&node, "user add ada --admin").await;
    ada.run_ok(&node, "role set app --read app/").await;
    ada.run_ok(&node, "user add bob --role app").await;
    ada.run_ok(&node, "token new bob").await;
    ada.run_ok(&node, "user remove bob").await;
    ada.try_run(&node, "remove node9").await;
    for about in ["set_role:app", "set_user:bob:app", "bob", "remove_user:bob", "node9"] {
        let line = format!("user=ada about={about}");
        until(&line, async || node.log_lines(&line).into_iter().next()).await;
    }
    // After several failed logins, the response is delayed by a second.
    until("an audit line for the disconnected client", async || {
        curl(&node, &["--max-time", "0.3", "-u", "eve:a guess"], "/kv/k").await;
        node.log_lines("user=- tried=eve").into_iter().find(|line| line.contains("status=499"))
    })
    .await;
}

#[tokio::test]
async fn audit_log_rate_limits_unauthenticated_requests() {
    let node = Node::start("node1", &[]).await;
    ShellUser::new().run_ok(&node, "user add ada --admin").await;
    let mut refused = 0;
    until("a summary of the suppressed lines", async || {
        let replies = join_all((0..50).map(|_| node.get("/kv/stranger"))).await;
        refused += replies.iter().filter(|reply| reply.status == 401).count();
        node.log_lines("more refused unauthenticated requests").into_iter().next()
    })
    .await;
    assert!(node.log_lines("key=stranger").len() < refused);
}

#[tokio::test]
async fn open_node_without_users_warns() {
    let home = tempfile::tempdir().unwrap();
    let log = std::fs::File::create(home.path().join("log")).unwrap();
    let [http, raft] = [(); 2].map(|()| conure_harness::free_port().unwrap());
    let mut command = tokio::process::Command::from(conure_db());
    command.args([format!("--http-addr=:{http}"), format!("--raft-addr=127.0.0.1:{raft}")]);
    command
        .args(["--etcd-addr=none", "--open"])
        .current_dir(home.path())
        .stderr(log)
        .kill_on_drop(true);
    let _node = command.spawn().unwrap();
    until("the warning", async || {
        let log = std::fs::read_to_string(home.path().join("log")).ok()?;
        log.contains("can read and change all data; `conuresh user add`").then_some(())
    })
    .await;
    let client = Client::new(vec![format!("127.0.0.1:{http}")], ClientOptions::new(rand::random()));
    let client = client.unwrap();
    // `open` reports that authentication is disabled.
    assert!(until("a status", async || client.status().await.ok()).await.open);
}
