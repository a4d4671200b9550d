//! The real `etcdctl`, as people type it. It is in Debian's package etcd-client.

use std::io::Write;
use std::process::{Command, Output, Stdio};

use serde_json::Value;

use crate::server::Server;

pub struct Etcdctl {
    pub endpoint: String,
}

impl Etcdctl {
    /// Runs a command of words between blanks, of which `''` is an empty one.
    pub async fn run(&self, line: &str) -> Output {
        self.run_with(line, "").await
    }

    /// The same, with what it reads from its standard input.
    async fn run_with(&self, line: &str, input: &'static str) -> Output {
        let mut command = Command::new("etcdctl");
        command.env("ETCDCTL_API", "3").env("ETCDCTL_ENDPOINTS", &self.endpoint);
        command.args(line.split(' ').map(|word| if word == "''" { "" } else { word }));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let running = move || {
            let mut program = command.spawn()?;
            // A program that ends before it has read all says why.
            let _ = program.stdin.take().expect("a pipe").write_all(input.as_bytes());
            program.wait_with_output()
        };
        let done = tokio::task::spawn_blocking(running).await;
        let done = done.expect("a thread");
        done.unwrap_or_else(|error| {
            panic!("this test needs etcdctl, Debian's etcd-client: {error}")
        })
    }

    pub async fn says(&self, line: &str, expected: &str) {
        let done = self.run(line).await;
        let (said, why) = (text(&done.stdout), text(&done.stderr));
        assert_eq!((&*said, done.status.code()), (expected, Some(0)), "{line}: {why}");
    }

    pub async fn json(&self, line: &str) -> Value {
        let done = self.run(&format!("{line} -w json")).await;
        serde_json::from_slice(&done.stdout).unwrap_or_else(|_| panic!("{line}: {done:?}"))
    }

    pub async fn fails(&self, line: &str, why: &str) {
        let done = self.run(line).await;
        let said = text(&done.stderr);
        assert_eq!(done.status.code(), Some(1), "{line}: {said}");
        assert!(said.ends_with(&format!("Error: {why}\n")), "{line}: {said}");
    }
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[tokio::test]
async fn the_commands_of_etcdctl_print_what_they_print_as_etcd() {
    let server = Server::start().await;
    let ctl = Etcdctl { endpoint: server.address() };
    // An etcd that runs already has the keys of other tests.
    ctl.run("del --prefix ''").await;
    let fresh = ctl.json("get x").await;
    let first = fresh["header"]["revision"].as_u64().unwrap_or(0);
    assert!(fresh["header"]["cluster_id"].as_u64() > Some(0), "{fresh}");
    assert_eq!(fresh.get("kvs"), None);

    ctl.says("put foo bar", "OK\n").await;
    ctl.says("get foo", "foo\nbar\n").await;
    let found = ctl.json("get foo").await;
    let put = first + 1;
    assert_eq!(found["header"]["revision"], put);
    let expected = serde_json::json!([{
        "key": "Zm9v", "create_revision": put, "mod_revision": put, "version": 1, "value": "YmFy",
    }]);
    assert_eq!((&found["kvs"], &found["count"]), (&expected, &1.into()));

    ctl.says("put foo baz --prev-kv", "OK\nfoo\nbar\n").await;
    ctl.says(&format!("get foo --rev={put}"), "foo\nbar\n").await;
    let future = "etcdserver: mvcc: required revision is a future revision";
    ctl.fails(&format!("get foo --rev={}", put + 97), future).await;
    ctl.fails("put none --ignore-value", "etcdserver: key not found").await;
    ctl.fails("put k v --lease=1234", "etcdserver: requested lease not found").await;

    // Comparisons, what to do when they hold, and what when they do not, each closed by an empty line.
    let txn = "ver(\"foo\") = \"2\"\n\nput a 1\nput b 2\nget a\n\n\n";
    let done = ctl.run_with("txn", txn).await;
    assert_eq!(text(&done.stdout), "SUCCESS\n\nOK\n\nOK\n\na\n1\n", "{}", text(&done.stderr));
    for key in ["a", "b"] {
        assert_eq!(ctl.json(&format!("get {key}")).await["kvs"][0]["mod_revision"], put + 2);
    }
    let refused = ctl.run_with("txn", "\nput a 1\ndel a\n\n\n").await;
    let why = "Error: etcdserver: duplicate key given in txn request\n";
    assert!(text(&refused.stderr).ends_with(why) && !refused.status.success(), "{refused:?}");
    let newest = "get --prefix '' --keys-only --limit=2 --order=DESCEND --sort-by=CREATE";
    ctl.says(newest, "a\n\nb\n\n").await;
    ctl.says("get --from-key b", "b\n2\nfoo\nbaz\n").await;
    ctl.says("get a foo --print-value-only", "1\n2\n").await;

    ctl.says("del foo --prev-kv", "1\nfoo\nbaz\n").await;
    ctl.says("del foo", "0\n").await;
    ctl.says("del --prefix ''", "2\n").await;
}

#[tokio::test]
async fn etcdctl_sees_a_healthy_cluster_as_etcd() {
    let server = Server::start().await;
    let endpoint = server.address();
    let ctl = Etcdctl { endpoint: endpoint.clone() };
    for line in ["endpoint health", "endpoint health --cluster"] {
        let health = ctl.run(line).await;
        // Releases differ in where they print it.
        let said = text(&[health.stdout, health.stderr].concat());
        let healthy = format!("{endpoint} is healthy: successfully committed proposal: took = ");
        assert!(said.contains(&healthy) && health.status.success(), "{line}: {said}");
    }
    let status = text(&ctl.run("endpoint status").await.stdout);
    let columns: Vec<&str> = status.trim_end_matches('\n').split(", ").collect();
    let [on, id, version, _size, "true", "false", term, index, applied, ..] = columns[..] else {
        panic!("{status}");
    };
    assert_eq!(on, endpoint);
    assert!(version.split('.').all(|part| part.parse::<u32>().is_ok()), "{status}");
    assert!([term, index, applied].iter().all(|it| it.parse::<u64>().is_ok_and(|it| it > 0)));

    let members = text(&ctl.run("member list").await.stdout);
    let columns: Vec<&str> = members.trim_end().split(", ").collect();
    let [own, "started", _name, peer, client, "false"] = columns[..] else { panic!("{members}") };
    assert_eq!((own, client), (id, &*format!("http://{endpoint}")));
    assert!(peer.starts_with("http://"), "{members}");
    ctl.says("alarm list", "").await;

    let http = conure_harness::http().build().expect("a client");
    for (path, field, value) in [("/version", "etcdserver", version), ("/health", "health", "true")]
    {
        let reply = http.get(format!("http://{endpoint}{path}")).send().await.expect("a reply");
        let document: Value = serde_json::from_str(&reply.text().await.expect("text")).expect(path);
        assert_eq!(document[field], value, "{path}");
    }
}

#[tokio::test]
async fn a_command_runs_under_a_lock_as_etcd() {
    let server = Server::start().await;
    let ctl = Etcdctl { endpoint: server.address() };
    let key = text(&ctl.run("lock l -- printenv ETCD_LOCK_KEY").await.stdout);
    let lease = key.strip_prefix("l/").map(|lease| i64::from_str_radix(lease.trim(), 16));
    assert!(matches!(lease, Some(Ok(1..))), "{key}");
    ctl.says("get --prefix l/", "").await;
}
