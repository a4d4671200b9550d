//! Several teams on one cluster.

mod authorship;
mod quotas;

use std::time::Duration;

use conuredb::client::{Client, Credentials, Keys, Watch};
use conuredb::types::Condition;
use futures_util::future::{join, join_all};
use reqwest::Method;
use serde_json::Value;

use crate::harness::cluster::{Cluster, client};
use crate::harness::http::Reply;
use crate::harness::process::{DEFAULT_TIMEOUT, Node, conuresh, run, until};

const SECRET: &str = "--cluster-secret=open sesame";

/// The holder of a token.
struct User(String);

impl User {
    /// Creates the admin `ada`.
    async fn first(node: &Node) -> User {
        let ada = r#"{"set_user":{"name":"ada","roles":["admin"],"password":"correct horse"}}"#;
        node.post("/access", ada).await.assert_ok();
        let (user, password) = ("ada".to_owned(), "correct horse".to_owned());
        let ada =
            client(vec![node.url()]).with_credentials(&Credentials::Password { user, password });
        User(ada.login(None, None).await.unwrap().token)
    }

    async fn add_team(&self, node: &Node, arguments: &str) -> User {
        User(self.run_ok(node, &format!("team add {arguments}")).await.trim().to_owned())
    }

    /// Runs the shell, and returns its exit code, its output and its errors. `~` stands for a space within a word.
    async fn try_run(&self, node: &Node, line: &str) -> (Option<i32>, String, String) {
        let mut command = conuresh(node, &[]);
        command
            .args(line.split(' ').map(|word| word.replace('~', " ")))
            .env("CONURE_TOKEN", &self.0);
        let output = run(command).await;
        let [out, errors] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
        (output.status.code(), out, errors)
    }

    async fn run_ok(&self, node: &Node, line: &str) -> String {
        let (code, out, errors) = self.try_run(node, line).await;
        assert_eq!(code, Some(0), "{line}: {errors}");
        out
    }

    async fn assert_fails(&self, node: &Node, line: &str, expected: &str) {
        let (code, _, errors) = self.try_run(node, line).await;
        assert!(code != Some(0) && errors.contains(expected), "{line}: {code:?}, {errors}");
    }

    async fn json_lines(&self, node: &Node, line: &str) -> Vec<Value> {
        let out = self.run_ok(node, &format!("-o json {line}")).await;
        out.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    async fn request(&self, node: &Node, method: Method, target: &str, body: &str) -> Reply {
        let authorization = format!("Bearer {}", self.0);
        let headers = [("authorization", authorization.as_str())];
        node.request(method, target, &headers, body.to_owned()).await.unwrap()
    }

    async fn wait_for_metric(&self, node: &Node, line: &str) {
        until(line, async || {
            self.request(node, Method::GET, "/metrics", "")
                .await
                .text()
                .contains(line)
                .then_some(())
        })
        .await;
    }

    fn client(&self, node: &Node) -> Client {
        client(vec![node.url()]).with_credentials(&Credentials::Token(self.0.clone()))
    }
}

#[tokio::test]
async fn team_that_floods_its_prefix_leaves_the_others_their_writes_and_locks() {
    let cluster = Cluster::start(3, &[SECRET, "--quota-bytes=64MiB"]).await;
    let [one, two, three] = &cluster.nodes[..] else { panic!("three nodes") };
    let ada = User::first(one).await;
    let flood = ada.add_team(one, "flood --bytes 4MiB").await;
    let (shop, search) = (ada.add_team(one, "shop").await, ada.add_team(one, "search").await);
    for node in [two, three] {
        until("the newest token", async || search.client(node).who_am_i().await.ok()?.user).await;
    }
    let mut locks = Vec::new();
    for (name, team) in [("shop", shop.client(two)), ("search", search.client(three))] {
        let lock = team.lock(format!("{name}/deploy").as_bytes(), DEFAULT_TIMEOUT).await.unwrap();
        locks.push((name, team, lock));
    }

    // The writers together send more than the whole store may hold.
    let value = conure_harness::incompressible(7, 64 << 10);
    let writers = join_all((0..12).map(async |writer| {
        let (client, mut stored) = (flood.client(&cluster.nodes[writer % 3]), 0);
        for number in 0..100 {
            let key = format!("flood/{writer:02}{number:02}");
            match client.put(key.as_bytes(), value.clone(), Condition::None).await {
                Ok(_) => stored += 1,
                Err(error) => assert!(error.is_code("quota_exceeded"), "{error}"),
            }
        }
        stored
    }));
    let work = async |round| {
        for (name, team, lock) in &locks {
            let key = format!("{name}/{round}");
            team.put(key.as_bytes(), "v", Condition::None).await.unwrap();
            team.lock(key.as_bytes(), DEFAULT_TIMEOUT).await.unwrap().release().await.unwrap();
            assert!(lock.is_held());
        }
    };
    let (stored, ()) = join(writers, async {
        for round in 0..20 {
            work(round).await;
        }
    })
    .await;
    work(20).await;
    assert_eq!(stored.iter().sum::<usize>(), (4 << 20) / (value.len() + "flood/0000".len()));

    let is_reported = async || {
        let (_, report, _) = ada.try_run(two, "doctor").await;
        report.contains(r#"[prefix_quota_near] The prefix "flood/" uses 4129398 of"#).then_some(())
    };
    until("doctor to name the full prefix", is_reported).await;
}

#[tokio::test]
async fn team_has_its_keys_locks_and_elections_and_nothing_else() {
    let node = &Node::start("node1", &[]).await;
    User(String::new()).assert_fails(node, "team add shop", "requires no login").await;
    let ada = User::first(node).await;
    let shop = ada.add_team(node, "shop --keys 5").await;
    ada.add_team(node, "search").await;
    shop.run_ok(node, "lock shop/deploy true").await;
    shop.run_ok(node, "put election/shop/x 1").await;
    assert_eq!(
        shop.run_ok(node, "quota list").await,
        "16\t16777216\t1\t10000\telection/shop/\n0\t16777216\t0\t10000\tlock/shop/\n0\t1073741824\t0\t5\tshop/\n"
    );
    for line in ["lock search/deploy true", "put shopping 1", "quota remove shop/", "team add x"] {
        shop.assert_fails(node, line, "permission denied").await;
    }
    ada.run_ok(node, "role set ops --monitor").await;
    for (name, expected) in
        [("ops", "other permissions"), ("lock", "reserved"), ("a/b", "no slash")]
    {
        ada.assert_fails(node, &format!("team add {name}"), expected).await;
    }
    // A repetition keeps the limits.
    ada.add_team(node, "shop").await;
    assert!(shop.run_ok(node, "quota list").await.ends_with("\t5\tshop/\n"));

    shop.run_ok(node, "put shop/a 1").await;
    let revision = &shop.json_lines(node, "delete --prefix shop/").await[0]["revision"];
    let before = revision.as_u64().unwrap() - 1;
    shop.run_ok(node, &format!("undo --prefix shop/ --revision {before} --yes")).await;
    assert_eq!(shop.run_ok(node, "get shop/a").await, "1");
    let target = format!("/backups/keys?prefix=&revision={before}");
    shop.request(node, Method::GET, &target, "").await.assert_problem(403, "forbidden", "");
}

#[tokio::test]
async fn tokens_have_a_label_a_creation_time_and_a_last_use() {
    let node = &Node::start("node1", &[]).await;
    let ada = User::first(node).await;
    ada.run_ok(node, "token new ada --ttl 0s --label unused").await;
    let (_, token, note) = ada.try_run(node, "token new ada --ttl 0s --label deploy~job").await;
    User(token.trim().to_owned()).run_ok(node, "whoami").await;
    let find = async |label: &str| {
        let tokens = ada.client(node).access().await.unwrap().tokens;
        tokens.into_iter().find(|it| it.label.as_deref() == Some(label)).unwrap()
    };
    let used = until("the use", async || {
        Some(find("deploy job").await).filter(|it| it.last_used_at_ms.is_some())
    })
    .await;
    assert!(note.contains(&used.id) && used.created_at_ms <= used.last_used_at_ms, "{note}");
    let unused = find("unused").await;
    assert!(unused.created_at_ms.is_some() && unused.last_used_at_ms.is_none());
    ada.assert_fails(node, "token new ada --label a\x1bb", "control characters").await;
}

#[tokio::test]
async fn load_and_refusals_are_attributed_to_their_user() {
    let node = &Node::start("node1", &[]).await;
    let ada = User::first(node).await;
    let shop = ada.add_team(node, "shop --keys 1").await;
    shop.request(node, Method::PUT, "/kv/shop/a", "v").await.assert_ok();
    assert_eq!(shop.request(node, Method::PUT, "/kv/shop/b", "v").await.status, 409);
    assert_eq!(shop.request(node, Method::GET, "/metrics", "").await.status, 403);
    for line in [
        r#"conuredb_user_requests_total{user="shop"} 3"#,
        r#"conuredb_user_refusals_total{user="shop",reason="quota"} 1"#,
        r#"conuredb_user_refusals_total{user="shop",reason="permission"} 1"#,
        r#"conuredb_prefix_quota_used{prefix="shop/",resource="bytes"} 7.0"#,
    ] {
        ada.wait_for_metric(node, line).await;
    }
    ada.run_ok(node, "user rate shop --per-second 1").await;
    until("a refusal", async || {
        (shop.request(node, Method::GET, "/kv/shop/a", "").await.status == 429).then_some(())
    })
    .await;
    let is_named =
        async || ada.try_run(node, "doctor").await.1.contains("(user shop)").then_some(());
    until("doctor to name the user", is_named).await;
}

#[tokio::test]
async fn one_user_cannot_take_all_watches() {
    let node = &Node::start("node1", &["--set=limits.max_watchers=18"]).await;
    let ada = User::first(node).await;
    let (flood, shop) = (ada.add_team(node, "flood").await, ada.add_team(node, "shop").await);
    let mut open = Vec::new();
    for _ in 0..18 {
        let request = node.http.get(node.url() + "/watch?prefix=flood/").bearer_auth(&flood.0);
        open.push(request.send().await.unwrap());
    }
    assert_eq!(open.iter().filter(|response| response.status() == 200).count(), 16);
    let shop = shop.client(node);
    let mut watcher = shop.watch(Watch::new(Keys::Prefix("shop/".into())));
    watcher.begin().await.unwrap();
    shop.put_with_ttl(b"shop/a", "v", Duration::from_hours(1), Condition::None).await.unwrap();
    assert_eq!(watcher.next().await.unwrap().unwrap().item.user.as_deref(), Some("shop"));
}
