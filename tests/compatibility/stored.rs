//! Data written by released versions is read back completely: every record with its revisions, from the directory of a
//! killed node and from a backup. `tests/compatibility/released/README.md` describes the files.

use std::fs;
use std::path::Path;
use std::process::Child;
use std::time::SystemTime;

use conure_harness::free_port;
use serde_json::Value;
use tempfile::TempDir;

use crate::compatibility::archives::{
    RELEASE_0_1, RELEASE_0_2, RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6, RELEASE_0_7,
    RELEASE_0_8, extract, gunzip, output_of, release_file,
};
use crate::harness::cluster::RELAXED_TIMEOUTS;
use crate::harness::process::{Node, conure_db, until};

/// The name of the Raft node that wrote the files.
pub const NAME: &str = "n1";

/// A user's name and password.
type Login = (&'static str, &'static str);

const ROOT: Login = ("root", "root-example");
const APP: Login = ("app", "app-example");

/// Verifies a backup and restores it into the subdirectory `restored` of a new temporary directory.
async fn restore_backup(release: &str, file: &str) -> TempDir {
    let dir = TempDir::new().unwrap();
    let backup = dir.path().join("backup");
    fs::write(&backup, gunzip(release, file).await).unwrap();
    let mut verify = conure_db();
    verify.arg("verify-backup").arg(&backup);
    output_of(verify).await;
    let mut restore = conure_db();
    restore.current_dir(dir.path());
    restore.args(["restore", "--from=backup", "--data-dir=restored", "--node-id", NAME]);
    output_of(restore).await;
    dir
}

/// Parses one record per line, and leaves out those that have expired.
fn records(lines: &[u8]) -> Vec<Value> {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("after 1970");
    let has_expired = |record: &Value| {
        record["expires_at_ms"].as_u64().is_some_and(|ms| u128::from(ms) <= now.as_millis())
    };
    let records = lines.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    let records = records.map(|line| serde_json::from_slice(line).unwrap());
    records
        .filter(|record: &Value| record.get("version").is_some() && !has_expired(record))
        .collect()
}

pub async fn expected_records(release: &str, file: &str, at_least: usize) -> Vec<Value> {
    let expected = records(&gunzip(release, file).await);
    assert!(expected.len() >= at_least, "{file} has {} records", expected.len());
    expected
}

/// Asserts that two records are equal, except that their expiry times may differ slightly: a start of the whole cluster
/// may postpone a deadline by half a second (docs/design/time.md, "Log clock").
fn assert_same_record(mut found: Value, mut expected: Value) {
    let deadlines = [&mut found, &mut expected].map(|it| it["expires_at_ms"].take().as_u64());
    assert_eq!(found, expected);
    match deadlines {
        [Some(found), Some(expected)] => assert!(found.abs_diff(expected) < 2_000, "{deadlines:?}"),
        [found, expected] => assert_eq!(found, expected),
    }
}

pub async fn check_offline(data_dir: &Path) {
    let mut check = conure_db();
    check.arg("check").arg("--data-dir").arg(data_dir);
    output_of(check).await;
}

/// A client of one node's HTTP API.
struct Api {
    url: String,
    login: Option<Login>,
}

impl Api {
    fn request(&self, method: reqwest::Method, target: &str) -> reqwest::RequestBuilder {
        let http = conure_harness::http().build().unwrap();
        let request = http.request(method, format!("{}{target}", self.url));
        match self.login {
            Some((user, password)) => request.basic_auth(user, Some(password)),
            None => request,
        }
    }

    async fn status_of(&self, target: &str) -> u16 {
        let response = self.request(reqwest::Method::GET, target).send().await;
        response.unwrap().status().as_u16()
    }

    /// Returns all records, as soon as the node serves them.
    async fn records(&self) -> Vec<Value> {
        until("a scan", async || {
            let scan = self.request(reqwest::Method::GET, "/kv?prefix=");
            let response = scan.header("accept", "application/x-ndjson").send().await.ok()?;
            Some(records(&response.error_for_status().ok()?.bytes().await.ok()?))
        })
        .await
    }

    /// Asserts that the node has exactly these records, and that a new write gets a later revision.
    async fn assert_has_records(&self, expected: &[Value]) {
        let found = self.records().await;
        assert_eq!(found.len(), expected.len());
        for (found, expected) in found.iter().zip(expected) {
            assert_same_record(found.clone(), expected.clone());
        }
        until("a write", async || {
            let put = self.request(reqwest::Method::PUT, "/kv/upgraded").body("{}");
            put.send().await.ok()?.error_for_status().ok()
        })
        .await;
        let newest = |records: &[Value]| {
            records.iter().filter_map(|record| record["mod_revision"].as_u64()).max()
        };
        assert!(
            newest(&self.records().await) > newest(expected),
            "a new write should get a later revision"
        );
    }
}

/// Starts a Raft node on a directory, compares its records, and checks its files before and after.
pub async fn assert_opens(data_dir: &Path, expected: &[Value], login: Option<Login>) {
    check_offline(data_dir).await;
    let mut node = Node::start_at(NAME, &[], data_dir).await;
    let api = Api { url: node.url(), login };
    api.assert_has_records(expected).await;
    if login.is_some() {
        assert_users_and_lease(&api, expected).await;
    }
    assert!(node.terminate().await.success());
    check_offline(data_dir).await;
}

async fn assert_users_and_lease(root: &Api, expected: &[Value]) {
    let lease = expected.iter().find_map(|record| record["lease"].as_str()).expect("a leased key");
    assert_eq!(root.status_of(&format!("/leases/{lease}")).await, 200);
    let app = Api { url: root.url.clone(), login: Some(APP) };
    assert_eq!((app.status_of("/kv/app/1").await, app.status_of("/kv/a").await), (200, 403));
    assert_eq!(Api { login: None, ..app }.status_of("/kv/app/1").await, 401);
}

/// A KVS or metaStore node, whose command line differs from that of a `Node`. It is killed when dropped.
struct Process(Child);

impl Process {
    fn start(directory: &Path, arguments: &[&str]) -> Process {
        Process(conure_db().current_dir(directory).args(arguments).spawn().unwrap())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test]
async fn killed_node_of_0_1_opens() {
    let dir = extract(RELEASE_0_1, "node-killed.tar.gz").await;
    let expected = expected_records(RELEASE_0_1, "node-killed.ndjson.gz", 404).await;
    assert_opens(&dir.path().join("killed"), &expected, None).await;
}

#[tokio::test]
async fn backup_of_0_1_is_restored() {
    let dir = restore_backup(RELEASE_0_1, "backup.gz").await;
    let expected = expected_records(RELEASE_0_1, "backup.ndjson.gz", 304).await;
    assert_opens(&dir.path().join("restored"), &expected, None).await;
}

#[tokio::test]
async fn killed_node_of_0_2_opens() {
    let dir = extract(RELEASE_0_2, "raft-killed.tar.gz").await;
    let expected = expected_records(RELEASE_0_2, "raft.ndjson.gz", 143).await;
    assert_opens(&dir.path().join("raft"), &expected, Some(ROOT)).await;
}

#[tokio::test]
async fn backup_of_0_2_is_restored() {
    let dir = restore_backup(RELEASE_0_2, "raft.backup.gz").await;
    let expected = expected_records(RELEASE_0_2, "raft.ndjson.gz", 143).await;
    assert_opens(&dir.path().join("restored"), &expected, Some(ROOT)).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn killed_clusters_open_at_new_addresses() {
    for release in [RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6, RELEASE_0_7, RELEASE_0_8] {
        assert_cluster_opens(release).await;
    }
}

async fn assert_cluster_opens(release: &str) {
    let dir = extract(release, "cluster-killed.tar.gz").await;
    let expected = expected_records(release, "cluster.ndjson.gz", 145).await;
    let mut nodes = Vec::new();
    for name in ["n1", "n2", "n3"] {
        check_offline(&dir.path().join(name)).await;
        nodes.push(Node::start_at(name, RELAXED_TIMEOUTS, &dir.path().join(name)).await);
    }
    let addresses: Vec<String> = nodes.iter().map(|node| node.raft_addr()).collect();
    let cluster = format!("--cluster={}", addresses.join(","));
    for node in &mut nodes {
        node.kill();
        node.set_flags(&[RELAXED_TIMEOUTS, &[&cluster]].concat());
        node.restart().await;
    }
    let apis: Vec<Api> =
        nodes.iter().map(|node| Api { url: node.url(), login: Some(ROOT) }).collect();
    for api in &apis[1..] {
        assert_eq!(api.records().await.len(), expected.len());
    }
    apis[0].assert_has_records(&expected).await;
    assert_users_and_lease(&apis[0], &expected).await;
    for node in &mut nodes {
        let has_totals = || {
            [RELEASE_0_5, RELEASE_0_6, RELEASE_0_7, RELEASE_0_8].contains(&release)
                || node.log().contains("finished adding totals")
        };
        until("the totals", async || has_totals().then_some(())).await;
        assert!(node.terminate().await.success());
        check_offline(node.data_dir()).await;
    }
}

#[tokio::test]
async fn backups_of_clusters_are_restored() {
    for release in [RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6, RELEASE_0_7, RELEASE_0_8] {
        let dir = restore_backup(release, "cluster.backup.gz").await;
        let expected = expected_records(release, "cluster.ndjson.gz", 145).await;
        assert_opens(&dir.path().join("restored"), &expected, Some(ROOT)).await;
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn killed_kvs_nodes_open() {
    for release in
        [RELEASE_0_2, RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6, RELEASE_0_7, RELEASE_0_8]
    {
        assert_kvs_node_opens(release).await;
    }
}

async fn assert_kvs_node_opens(release: &str) {
    let dir = extract(release, "kvs-killed.tar.gz").await;
    let expected = expected_records(release, "kvs.ndjson.gz", 77).await;
    let port = free_port().unwrap();
    let settings = fs::read_to_string(dir.path().join("k.yaml")).unwrap();
    let users = Some(release_file(release, "kvs-users.yaml")).filter(|it| it.exists());
    let settings =
        users.iter().fold(settings, |text, path| format!("{text}users_file: {path:?}\n"));
    fs::write(dir.path().join("k.yaml"), settings.replace("8080", &port.to_string())).unwrap();
    let data_dir = dir.path().join("kvs/k1");
    check_offline(&data_dir).await;
    let node = Process::start(dir.path(), &["kvs", "k.yaml"]);
    Api { url: format!("http://127.0.0.1:{port}"), login: users.map(|_| ROOT) }
        .assert_has_records(&expected)
        .await;
    drop(node);
    check_offline(&data_dir).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn killed_and_moved_metastore_nodes_open() {
    for release in
        [RELEASE_0_2, RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6, RELEASE_0_7, RELEASE_0_8]
    {
        assert_metastore_node_opens(release).await;
    }
}

async fn assert_metastore_node_opens(release: &str) {
    let dir = extract(release, "metastore-killed.tar.gz").await;
    let expected = expected_records(release, "metastore.ndjson.gz", 60).await;
    let [peer, bare, http] = [(); 3].map(|()| free_port().unwrap());
    let data_dir = dir.path().join("metaStore-1-snap");
    check_offline(&data_dir).await;
    let line = format!(
        "metastore --id 1 --cluster http://127.0.0.1:{peer} --port {bare} --http-addr 127.0.0.1:{http}"
    );
    let node = Process::start(dir.path(), &line.split(' ').collect::<Vec<_>>());
    Api { url: format!("http://127.0.0.1:{http}"), login: None }
        .assert_has_records(&expected)
        .await;
    drop(node);
    check_offline(&data_dir).await;
}

#[cfg(not(feature = "rocksdb"))]
#[tokio::test]
async fn encrypted_node_and_backups_of_0_4_have_the_same_records() {
    let dir = extract("0.4", "encrypted-killed.tar.gz").await;
    let key = format!("--encryption-key-command=echo {}", "a".repeat(64));
    for (from, into) in [("bucket", "replayed"), ("file.backup", "restored")] {
        let mut restore = conure_db();
        restore.current_dir(&dir).args(["restore", &key, "--from", from, "--data-dir", into]);
        output_of(restore).await;
    }
    // Deadlines are reported by this machine's clock.
    let records = |mut page: Value| {
        for item in page["items"].as_array_mut().unwrap() {
            item["expires_at_ms"] = item["expires_at_ms"].is_u64().into();
        }
        page["items"].take()
    };
    let expected = records(
        serde_json::from_slice(&fs::read(dir.path().join("records.json")).unwrap()).unwrap(),
    );
    for name in ["data", "replayed", "restored"] {
        let node = Node::start_at("node1", &[&key], &dir.path().join(name)).await;
        assert_eq!(records(node.get_until(200, "/kv?prefix=").await.json()), expected, "{name}");
    }
}

#[cfg(not(feature = "rocksdb"))]
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn killed_encrypted_nodes_and_locations_open_and_continue() {
    for release in [RELEASE_0_4, RELEASE_0_5, RELEASE_0_6, RELEASE_0_7, RELEASE_0_8] {
        assert_encrypted_node_continues(release).await;
    }
}

#[cfg(not(feature = "rocksdb"))]
async fn assert_encrypted_node_continues(release: &str) {
    let killed = extract(release, "encrypted-killed.tar.gz").await;
    let backup = extract(release, "location.tar.gz").await;
    let expected = expected_records(release, "encrypted.ndjson.gz", 49).await;
    let key = format!("--encryption-key-command=echo {}", "0123456789abcdef".repeat(4));
    let mut restore = conure_db();
    restore.current_dir(&backup).args(["restore", &key, "--from=location", "--data-dir=restored"]);
    output_of(restore).await;
    let (location, restored) = (backup.path().join("location"), backup.path().join("restored"));
    let to = format!("--backup-to={}", location.display());
    for (data_dir, name) in [(killed.path().join("encrypted"), "upgraded"), (restored, "continued")]
    {
        let mut node = Node::start_at("node1", &[&key, &to], &data_dir).await;
        Api { url: node.url(), login: None }.assert_has_records(&expected).await;
        until("a verified backup", async || {
            node.get("/status").await.json()["backup"]["verified_revision"].as_u64()
        })
        .await;
        node.put_with_retries("/kv/upgraded", name).await;
        assert!(node.terminate().await.success());
        let mut restore = conure_db();
        restore.current_dir(&backup).args(["restore", &key, "--from=location", "--data-dir", name]);
        output_of(restore).await;
        let node = Node::start_at("node1", &[&key], &backup.path().join(name)).await;
        assert_eq!(node.get_until(200, "/kv/upgraded").await.text(), name);
        node.delete("/kv/upgraded").await;
        Api { url: node.url(), login: None }.assert_has_records(&expected).await;
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn killed_members_open_in_etcd_mode() {
    for release in [RELEASE_0_4, RELEASE_0_5, RELEASE_0_6, RELEASE_0_7, RELEASE_0_8] {
        assert_etcd_member_opens(release).await;
    }
}

async fn assert_etcd_member_opens(release: &str) {
    let dir = extract(release, "etcd-killed.tar.gz").await;
    let expected = expected_records(release, "etcd.ndjson.gz", 19_001).await;
    let [peer, client, http] = [(); 3].map(|()| format!("127.0.0.1:{}", free_port().unwrap()));
    let line = format!(
        "etcd --name m1 --listen-peer-urls http://{peer} --initial-advertise-peer-urls http://{peer} \
         --listen-client-urls http://{client} --http-addr {http}"
    );
    let node = Process::start(dir.path(), &line.split(' ').collect::<Vec<_>>());
    Api { url: format!("http://{http}"), login: None }.assert_has_records(&expected).await;
    drop(node);
    check_offline(&dir.path().join("m1.etcd")).await;
}

#[tokio::test]
async fn recovered_nodes_open() {
    for release in [RELEASE_0_6, RELEASE_0_7, RELEASE_0_8] {
        let dir = extract(release, "recovered-killed.tar.gz").await;
        let expected = expected_records(release, "recovered.ndjson.gz", 145).await;
        assert_opens(&dir.path().join("recovered"), &expected, Some(ROOT)).await;
    }
}

#[tokio::test]
async fn etcd_snapshots_are_restored() {
    for release in [RELEASE_0_5, RELEASE_0_6, RELEASE_0_7, RELEASE_0_8] {
        assert_etcd_snapshot_is_restored(release).await;
    }
}

async fn assert_etcd_snapshot_is_restored(release: &str) {
    let dir = TempDir::new().unwrap();
    fs::write(dir.path().join("etcd.db"), gunzip(release, "etcd.snapshot.gz").await).unwrap();
    let mut restore = conure_db();
    restore.current_dir(&dir);
    restore.args(["restore", "--from-etcd=etcd.db", "--data-dir=restored", "--node-id", NAME]);
    output_of(restore).await;
    let expected = expected_records(release, "etcd.ndjson.gz", 19_001).await;
    let node = Node::start_at(NAME, &[], &dir.path().join("restored")).await;
    let found = Api { url: node.url(), login: None }.records().await;
    // An import pauses the log clock until the node has started, which moves the deadlines.
    let without_time = |mut record: Value| {
        record["expires_at_ms"] = record["expires_at_ms"].is_u64().into();
        record
    };
    assert!(found.into_iter().map(without_time).eq(expected.into_iter().map(without_time)));
}
