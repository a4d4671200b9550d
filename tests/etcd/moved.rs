//! Moving from etcd: a node that begins with what `etcdctl snapshot save` saved (`snapshot/README.md`).

use std::fs::{self, File};
use std::io::Cursor;
use std::path::Path;
use std::sync::Arc;

use conure_harness::node::program;
use conuredb::actors::raft::members::founding::membership_of_one;
use conuredb::env::Clock;
use conuredb::etcd::proto::*;
use conuredb::os::OsClock;
use conuredb::storage::backup::etcd::restore_etcd;
use conuredb::storage::backup::restore::NewNode;
use conuredb::storage::disk::{Disk, FileDisk};
use conuredb::storage::store::StoreOptions;
use conuredb::types::ClusterId;
use tempfile::TempDir;
use tonic::Code;

use crate::client::{get, put, revision, told};
use crate::node::client_of;
use crate::server;

const LEASE: i64 = 0x754b_a2a8_48ee_5306;

fn saved() -> Vec<u8> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/etcd/snapshot/saved.db");
    fs::read(path).expect("the snapshot")
}

/// Takes a file of etcd over into `data`, beside it; returns the exit status and all that was said.
async fn restore(home: &TempDir, name: &str) -> (i32, String) {
    run(home, &["restore", "--data-dir=data", "--from-etcd", name]).await
}

async fn run(home: &TempDir, arguments: &[&str]) -> (i32, String) {
    let mut command = program(Path::new(env!("CARGO_BIN_EXE_conure-db")));
    command.current_dir(home.path()).args(arguments);
    let done = tokio::task::spawn_blocking(move || command.output()).await;
    let done = done.expect("a thread").expect("a program");
    let said = [&done.stdout[..], &done.stderr[..]].concat();
    (done.status.code().expect("a status"), String::from_utf8(said).expect("text"))
}

fn file(home: &TempDir, name: &str, bytes: &[u8]) {
    fs::write(home.path().join(name), bytes).expect("a file");
}

#[tokio::test]
async fn keys_revisions_and_leases_of_etcd_are_taken_over() {
    let home = tempfile::tempdir().expect("a directory");
    file(&home, "saved.db", &saved());
    let (status, said) = restore(&home, "saved.db").await;
    assert_eq!(status, 0, "{said}");
    for part in ["84 keys and 1 lease of saved.db", "go on behind 98", "conuresh user add"] {
        assert!(said.contains(part), "{said}");
    }
    let (status, again) = restore(&home, "saved.db").await;
    assert!(status == 2 && again.contains("is not empty"), "{again}");

    let mut node = server::node("node1", &[]).with_data_dir(&home.path().join("data"));
    node.start().await.unwrap_or_else(|error| panic!("{error}"));
    let mut client = client_of(&node).await;
    let all = client.range(RangeRequest { range_end: "\0".into(), ..get("\0") }).await;
    assert_eq!((revision(&all.header), all.count), (98, 84));
    let record = |key: &'static str, numbers: [i64; 3], value: &'static str, lease| {
        let [create_revision, mod_revision, version] = numbers;
        let (key, value) = (key.into(), value.into());
        KeyValue { key, create_revision, mod_revision, version, value, lease }
    };
    for expected in [
        record("k/10", [2, 96, 2], "first", 0),
        record("k/11", [3, 96, 2], "second", 0),
        record("k/12", [4, 4, 1], "value 12", 0),
        record("k/89", [81, 81, 1], "value 89", 0),
        record("new/key", [96, 96, 1], "third", 0),
        record("session/a", [93, 93, 1], "1", LEASE),
    ] {
        assert!(all.kvs.contains(&expected), "{expected:?}");
    }
    assert_eq!(client.get("long").await.expect("it is there").value, "x".repeat(10_000));

    let past = RangeRequest { revision: 97, ..get("long") };
    let compacted = "etcdserver: mvcc: required revision has been compacted".to_owned();
    assert_eq!(told(client.try_range(past).await), (Code::OutOfRange, compacted));

    let request = LeaseTimeToLiveRequest { id: LEASE, keys: true };
    let lease = client.ask("/etcdserverpb.Lease/LeaseTimeToLive", request).await;
    let lease: LeaseTimeToLiveResponse = lease.expect("a lease");
    assert!(lease.granted_ttl == 600 && (500..=600).contains(&lease.ttl), "{lease:?}");
    assert_eq!(lease.keys, ["session/a", "session/b"]);
    assert_eq!(revision(&client.put(put("k/10", "here")).await.header), 99);
    let revoke = LeaseRevokeRequest { id: LEASE };
    let revoked = client.ask("/etcdserverpb.Lease/LeaseRevoke", revoke).await;
    let _: LeaseRevokeResponse = revoked.expect("a lease that ends");
    assert_eq!(client.get("session/a").await, None);
}

/// Made a day ago, by the clock of that machine.
#[tokio::test]
async fn a_lease_of_etcd_begins_anew_when_the_node_starts() {
    let home = tempfile::tempdir().expect("a directory");
    let data = home.path().join("data");
    {
        let disk: Arc<dyn Disk> = Arc::new(FileDisk::open(&data).expect("a directory"));
        let (name, node_id) = ("node1".to_owned(), 7);
        let membership = membership_of_one(node_id, &name).expect("a membership");
        let now_ms = OsClock.unix_ms() - 24 * 3_600 * 1_000;
        let node = NewNode { name, node_id, cluster_id: ClusterId(7), membership, now_ms };
        restore_etcd(&disk, StoreOptions::default(), &node, Cursor::new(saved())).expect("a store");
    }
    let mut node = server::node("node1", &[]).with_data_dir(&data);
    node.start().await.unwrap_or_else(|error| panic!("{error}"));
    let mut client = client_of(&node).await;
    let request = LeaseTimeToLiveRequest { id: LEASE, keys: false };
    let lease = client.ask("/etcdserverpb.Lease/LeaseTimeToLive", request).await;
    let lease: LeaseTimeToLiveResponse = lease.expect("a lease");
    assert!((500..=600).contains(&lease.ttl), "{lease:?}");
}

#[tokio::test]
async fn a_database_of_etcd_is_taken_over_unless_an_etcd_runs_on_it() {
    let home = tempfile::tempdir().expect("a directory");
    let bytes = saved();
    fs::create_dir_all(home.path().join("etcd/member/snap")).expect("a directory");
    file(&home, "etcd/member/snap/db", &bytes[..bytes.len() - 32]);
    let database = File::open(home.path().join("etcd/member/snap/db")).expect("a file");
    database.lock().expect("a lock, as an etcd has it");
    let (status, said) = restore(&home, "etcd").await;
    assert!(status == 2 && said.contains("in use by an etcd"), "{said}");
    drop(database);
    let (status, said) = run(&home, &["restore", "--data-dir=etcd", "--from-etcd=etcd"]).await;
    assert!(status == 2 && said.contains("etcd is the data directory of an etcd"), "{said}");
    let (status, said) = restore(&home, "etcd").await;
    assert!(status == 0 && said.contains("84 keys") && said.contains("no checksum"), "{said}");
}

#[tokio::test]
async fn what_is_no_whole_snapshot_of_etcd_is_refused_and_leaves_nothing() {
    let home = tempfile::tempdir().expect("a directory");
    let mut changed = saved();
    changed[20_000] ^= 1;
    for (name, bytes, status, says) in [
        ("changed", &changed[..], 1, "the checksum at its end"),
        ("cut", &saved()[..40_000], 1, "it ends at byte 40000"),
        ("cut in its sum", &changed[..changed.len() - 1], 1, "not whole pages and a checksum"),
        ("text", b"no snapshot", 1, "it is no snapshot of etcd"),
    ] {
        file(&home, name, bytes);
        let (ended, said) = restore(&home, name).await;
        assert!(ended == status && said.contains(says), "{name}: {said}");
        let left: Vec<_> = fs::read_dir(home.path().join("data")).expect("a directory").collect();
        assert!(left.len() == 1, "the lock alone: {left:?}");
    }
    let (status, said) = restore(&home, ".").await;
    assert!(status == 2 && said.contains("a directory without member/snap/db"), "{said}");
    let (status, said) = restore(&home, "/dev/null").await;
    assert!(status == 2 && said.contains("save it to a file first"), "{said}");
}

#[tokio::test]
async fn a_backup_and_a_snapshot_of_etcd_name_the_flag_that_takes_them() {
    let home = tempfile::tempdir().expect("a directory");
    file(&home, "etcd.db", &saved());
    file(&home, "conure.backup", &[&b"CONUREBK"[..], &[0; 56]].concat());
    let of_etcd = "it is a snapshot of etcd: `conure-db restore --from-etcd` takes it";
    let of_conure = "it is a backup of ConureDB: `conure-db restore --from` takes it";
    for (arguments, says) in [
        (&["restore", "--data-dir=data", "--from", "etcd.db"][..], of_etcd),
        (&["verify-backup", "etcd.db"], of_etcd),
        (&["restore", "--data-dir=data", "--from-etcd", "conure.backup"], of_conure),
    ] {
        let (status, said) = run(&home, arguments).await;
        assert!(status == 1 && said.contains(says), "{arguments:?}: {said}");
    }
}
