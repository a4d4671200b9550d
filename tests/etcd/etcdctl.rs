//! Tests with the real `etcdctl`, from the Debian package etcd-client.
//!
//! The suffix `as_etcd` marks a test that also passes against etcd (see `main.rs`).

use std::io::Write;
use std::process::{Command, Output, Stdio};

use serde_json::Value;

use crate::etcd::server::Server;

pub struct Etcdctl {
    pub endpoint: String,
}

impl Etcdctl {
    /// Runs `etcdctl` with space-separated arguments. `''` is an empty argument.
    pub async fn run(&self, line: &str) -> Output {
        self.run_with(line, "").await
    }

    /// Runs `etcdctl` like `run`, with `input` on its standard input.
    async fn run_with(&self, line: &str, input: &'static str) -> Output {
        let mut command = Command::new("etcdctl");
        command.env("ETCDCTL_API", "3").env("ETCDCTL_ENDPOINTS", &self.endpoint);
        command.args(line.split(' ').map(|word| if word == "''" { "" } else { word }));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let task = move || {
            let mut program = command.spawn()?;
            // If the program exits before it has read all input, its output has the reason.
            let _ = program.stdin.take().unwrap().write_all(input.as_bytes());
            program.wait_with_output()
        };
        let output = tokio::task::spawn_blocking(task).await;
        let output = output.unwrap();
        output.unwrap_or_else(|error| {
            panic!("this test needs etcdctl, Debian's etcd-client: {error}")
        })
    }

    pub async fn assert_output(&self, line: &str, expected: &str) {
        let output = self.run(line).await;
        let (stdout, stderr) = (text(&output.stdout), text(&output.stderr));
        assert_eq!((&*stdout, output.status.code()), (expected, Some(0)), "{line}: {stderr}");
    }

    pub async fn json(&self, line: &str) -> Value {
        let output = self.run(&format!("{line} -w json")).await;
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{line}: {output:?}"))
    }

    pub async fn assert_fails(&self, line: &str, expected: &str) {
        let output = self.run(line).await;
        let stderr = text(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{line}: {stderr}");
        assert!(stderr.ends_with(&format!("Error: {expected}\n")), "{line}: {stderr}");
    }
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn kv_commands_print_as_etcd() {
    let server = Server::start().await;
    let ctl = Etcdctl { endpoint: server.address() };
    // An external etcd may still hold the keys of other tests.
    ctl.run("del --prefix ''").await;
    let fresh = ctl.json("get x").await;
    let first = fresh["header"]["revision"].as_u64().unwrap_or(0);
    assert!(fresh["header"]["cluster_id"].as_u64() > Some(0), "{fresh}");
    assert_eq!(fresh.get("kvs"), None);

    ctl.assert_output("put foo bar", "OK\n").await;
    ctl.assert_output("get foo", "foo\nbar\n").await;
    let found = ctl.json("get foo").await;
    let put = first + 1;
    assert_eq!(found["header"]["revision"], put);
    let expected = serde_json::json!([{
        "key": "Zm9v", "create_revision": put, "mod_revision": put, "version": 1, "value": "YmFy",
    }]);
    assert_eq!((&found["kvs"], &found["count"]), (&expected, &1.into()));

    ctl.assert_output("put foo baz --prev-kv", "OK\nfoo\nbar\n").await;
    ctl.assert_output(&format!("get foo --rev={put}"), "foo\nbar\n").await;
    let future = "etcdserver: mvcc: required revision is a future revision";
    ctl.assert_fails(&format!("get foo --rev={}", put + 97), future).await;
    ctl.assert_fails("put none --ignore-value", "etcdserver: key not found").await;
    ctl.assert_fails("put k v --lease=1234", "etcdserver: requested lease not found").await;

    // The comparisons, the success branch and the failure branch, each terminated by an empty line.
    let txn = "ver(\"foo\") = \"2\"\n\nput a 1\nput b 2\nget a\n\n\n";
    let output = ctl.run_with("txn", txn).await;
    assert_eq!(text(&output.stdout), "SUCCESS\n\nOK\n\nOK\n\na\n1\n", "{}", text(&output.stderr));
    for key in ["a", "b"] {
        assert_eq!(ctl.json(&format!("get {key}")).await["kvs"][0]["mod_revision"], put + 2);
    }
    let refused = ctl.run_with("txn", "\nput a 1\ndel a\n\n\n").await;
    let expected = "Error: etcdserver: duplicate key given in txn request\n";
    assert!(text(&refused.stderr).ends_with(expected) && !refused.status.success(), "{refused:?}");
    let newest = "get --prefix '' --keys-only --limit=2 --order=DESCEND --sort-by=CREATE";
    ctl.assert_output(newest, "a\n\nb\n\n").await;
    ctl.assert_output("get --from-key b", "b\n2\nfoo\nbaz\n").await;
    ctl.assert_output("get a foo --print-value-only", "1\n2\n").await;

    ctl.assert_output("del foo --prev-kv", "1\nfoo\nbaz\n").await;
    ctl.assert_output("del foo", "0\n").await;
    ctl.assert_output("del --prefix ''", "2\n").await;
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn etcdctl_reports_healthy_cluster_as_etcd() {
    let server = Server::start().await;
    let endpoint = server.address();
    let ctl = Etcdctl { endpoint: endpoint.clone() };
    for line in ["endpoint health", "endpoint health --cluster"] {
        let health = ctl.run(line).await;
        // Releases differ in whether they print this to stdout or stderr.
        let combined = text(&[health.stdout, health.stderr].concat());
        let healthy = format!("{endpoint} is healthy: successfully committed proposal: took = ");
        assert!(combined.contains(&healthy) && health.status.success(), "{line}: {combined}");
    }
    let status = text(&ctl.run("endpoint status").await.stdout);
    let columns: Vec<&str> = status.trim_end_matches('\n').split(", ").collect();
    let [status_endpoint, id, version, _size, "true", "false", term, index, applied, ..] =
        columns[..]
    else {
        panic!("{status}");
    };
    assert_eq!(status_endpoint, endpoint);
    assert!(version.split('.').all(|part| part.parse::<u32>().is_ok()), "{status}");
    assert!(
        [term, index, applied]
            .iter()
            .all(|field| field.parse::<u64>().is_ok_and(|field| field > 0))
    );

    let members = text(&ctl.run("member list").await.stdout);
    let columns: Vec<&str> = members.trim_end().split(", ").collect();
    let [member_id, "started", _name, peer, client, "false"] = columns[..] else {
        panic!("{members}")
    };
    assert_eq!((member_id, client), (id, &*format!("http://{endpoint}")));
    assert!(peer.starts_with("http://"), "{members}");
    ctl.assert_output("alarm list", "").await;

    let http = conure_harness::http().build().unwrap();
    for (path, field, value) in [("/version", "etcdserver", version), ("/health", "health", "true")]
    {
        let reply = http.get(format!("http://{endpoint}{path}")).send().await.unwrap();
        let document: Value =
            serde_json::from_str(&reply.text().await.expect("read failed")).expect(path);
        assert_eq!(document[field], value, "{path}");
    }
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn a_command_runs_under_a_lock_as_etcd() {
    let server = Server::start().await;
    let ctl = Etcdctl { endpoint: server.address() };
    let key = text(&ctl.run("lock l -- printenv ETCD_LOCK_KEY").await.stdout);
    let lease = key.strip_prefix("l/").map(|lease| i64::from_str_radix(lease.trim(), 16));
    assert!(matches!(lease, Some(Ok(1..))), "{key}");
    ctl.assert_output("get --prefix l/", "").await;
}
