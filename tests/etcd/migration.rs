//! Migration from etcd: a node restored from the output of `etcdctl snapshot save` (`snapshot/README.md`).

use std::fs::{self, File};
use std::io::Cursor;
use std::path::Path;
use std::sync::Arc;

use conure_harness::node::clean_command;
use conure_node::actors::raft::members::bootstrap::membership_of_one;
use conure_storage::storage::backup::etcd::{EtcdImportOptions, import_etcd};
use conure_storage::storage::backup::restore::NewNode;
use conure_storage::storage::disk::{Disk, FileDisk};
use conuredb::env::Clock;
use conuredb::etcd::proto::*;
use conuredb::os::OsClock;
use conuredb::types::ClusterId;
use tempfile::TempDir;
use tonic::Code;

use crate::etcd::client::{code_and_message, get, put, revision};
use crate::etcd::node::grpc_client;
use crate::etcd::server;

const LEASE: i64 = 0x754b_a2a8_48ee_5306;

fn snapshot_bytes() -> Vec<u8> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/etcd/snapshot/saved.db");
    fs::read(path).unwrap()
}

/// Imports the etcd file or directory `name` in `temp_dir` into `temp_dir/data`, without users. Returns the exit
/// status and all output.
async fn restore(temp_dir: &TempDir, name: &str) -> (i32, String) {
    run(temp_dir, &["restore", "--data-dir=data", "--no-users", "--from-etcd", name]).await
}

pub async fn run(temp_dir: &TempDir, arguments: &[&str]) -> (i32, String) {
    let mut command = clean_command(Path::new(env!("CARGO_BIN_EXE_conure-db")));
    command.current_dir(temp_dir.path()).args(arguments);
    let output = tokio::task::spawn_blocking(move || command.output()).await;
    let output = output.unwrap().unwrap();
    let bytes = [&output.stdout[..], &output.stderr[..]].concat();
    (output.status.code().unwrap(), String::from_utf8(bytes).expect("valid UTF-8"))
}

fn write_file(temp_dir: &TempDir, name: &str, bytes: &[u8]) {
    fs::write(temp_dir.path().join(name), bytes).unwrap();
}

#[tokio::test]
async fn import_preserves_keys_revisions_and_leases() {
    let temp_dir = tempfile::tempdir().unwrap();
    write_file(&temp_dir, "saved.db", &snapshot_bytes());
    let (status, output) = restore(&temp_dir, "saved.db").await;
    assert_eq!(status, 0, "{output}");
    for part in ["84 keys and 1 lease of saved.db", "at revision 98", "conuresh user add"] {
        assert!(output.contains(part), "{output}");
    }
    let (status, again) = restore(&temp_dir, "saved.db").await;
    assert!(status == 2 && again.contains("is not empty"), "{again}");

    let mut node = server::node("node1", &[]).with_data_dir(&temp_dir.path().join("data"));
    node.start().await.unwrap_or_else(|error| panic!("{error}"));
    let mut client = grpc_client(&node).await;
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
    assert_eq!(client.get("long").await.expect("the key exists").value, "x".repeat(10_000));

    let old_read = RangeRequest { revision: 97, ..get("long") };
    let compacted = "etcdserver: mvcc: required revision has been compacted".to_owned();
    assert_eq!(code_and_message(client.try_range(old_read).await), (Code::OutOfRange, compacted));

    let request = LeaseTimeToLiveRequest { id: LEASE, keys: true };
    let lease = client.unary("/etcdserverpb.Lease/LeaseTimeToLive", request).await;
    let lease: LeaseTimeToLiveResponse = lease.unwrap();
    assert!(lease.granted_ttl == 600 && (500..=600).contains(&lease.ttl), "{lease:?}");
    assert_eq!(lease.keys, ["session/a", "session/b"]);
    assert_eq!(revision(&client.put(put("k/10", "here")).await.header), 99);
    let revoke = LeaseRevokeRequest { id: LEASE };
    let revoked = client.unary("/etcdserverpb.Lease/LeaseRevoke", revoke).await;
    let _: LeaseRevokeResponse = revoked.expect("the lease is revoked");
    assert_eq!(client.get("session/a").await, None);
}

/// The snapshot is imported with a clock that is a day behind, as if the node were first started a day after the
/// import.
#[tokio::test]
async fn imported_lease_restarts_its_ttl_at_startup() {
    let temp_dir = tempfile::tempdir().unwrap();
    let data = temp_dir.path().join("data");
    {
        let disk: Arc<dyn Disk> = Arc::new(FileDisk::open(&data).unwrap());
        let (name, node_id) = ("node1".to_owned(), 7);
        let membership = membership_of_one(node_id, &name).unwrap();
        let now_ms = OsClock.unix_ms() - 24 * 3_600 * 1_000;
        let node = NewNode { name, node_id, cluster_id: ClusterId(7), membership, now_ms };
        import_etcd(&disk, EtcdImportOptions::default(), &node, Cursor::new(snapshot_bytes()))
            .unwrap();
    }
    let mut node = server::node("node1", &[]).with_data_dir(&data);
    node.start().await.unwrap_or_else(|error| panic!("{error}"));
    let mut client = grpc_client(&node).await;
    let request = LeaseTimeToLiveRequest { id: LEASE, keys: false };
    let lease = client.unary("/etcdserverpb.Lease/LeaseTimeToLive", request).await;
    let lease: LeaseTimeToLiveResponse = lease.unwrap();
    assert!((500..=600).contains(&lease.ttl), "{lease:?}");
}

#[tokio::test]
async fn etcd_directory_is_imported_unless_in_use() {
    let temp_dir = tempfile::tempdir().unwrap();
    let bytes = snapshot_bytes();
    fs::create_dir_all(temp_dir.path().join("etcd/member/snap")).unwrap();
    write_file(&temp_dir, "etcd/member/snap/db", &bytes[..bytes.len() - 32]);
    let database = File::open(temp_dir.path().join("etcd/member/snap/db")).unwrap();
    database.lock().expect("the file lock that a running etcd holds");
    let (status, output) = restore(&temp_dir, "etcd").await;
    assert!(status == 2 && output.contains("is in use by etcd"), "{output}");
    // Closing the file would not release the lock while a child that another test has forked shares it.
    database.unlock().unwrap();
    let (status, output) = restore(&temp_dir, "etcd").await;
    assert!(status == 2 && output.contains("may lack the last writes"), "{output}");
    fs::create_dir(temp_dir.path().join("etcd/member/wal")).unwrap();
    write_file(&temp_dir, "etcd/member/wal/0000000000000000-0000000000000000.wal", &[]);
    let (status, output) =
        run(&temp_dir, &["restore", "--data-dir=etcd", "--from-etcd=etcd"]).await;
    assert!(status == 2 && output.contains("etcd is an etcd data directory"), "{output}");
    let (status, output) = restore(&temp_dir, "etcd").await;
    assert!(
        status == 0 && output.contains("84 keys") && output.contains("no checksum"),
        "{output}"
    );
}

#[tokio::test]
async fn corrupt_snapshot_is_refused_and_leaves_no_files() {
    let temp_dir = tempfile::tempdir().unwrap();
    let mut corrupt = snapshot_bytes();
    corrupt[20_000] ^= 1;
    for (name, bytes, status, expected) in [
        ("changed", &corrupt[..], 1, "the checksum at its end"),
        ("cut", &snapshot_bytes()[..40_000], 1, "truncated at byte 40000"),
        (
            "cut in its checksum",
            &corrupt[..corrupt.len() - 1],
            1,
            "not a whole number of pages plus a checksum",
        ),
        ("text", b"no snapshot", 1, "not an etcd snapshot: no valid bbolt meta page"),
    ] {
        write_file(&temp_dir, name, bytes);
        let (actual_status, output) = restore(&temp_dir, name).await;
        assert!(actual_status == status && output.contains(expected), "{name}: {output}");
        let leftover_files: Vec<_> = fs::read_dir(temp_dir.path().join("data")).unwrap().collect();
        assert!(leftover_files.len() == 1, "only the lock file may remain: {leftover_files:?}");
    }
    let (status, output) = restore(&temp_dir, ".").await;
    assert!(status == 2 && output.contains("does not contain member/snap/db"), "{output}");
    let (status, output) = restore(&temp_dir, "/dev/null").await;
    assert!(status == 2 && output.contains("save it to a file first"), "{output}");
}

#[tokio::test]
async fn dry_run_judges_the_intended_flags_and_leaves_no_files() {
    let temp_dir = tempfile::tempdir().unwrap();
    write_file(&temp_dir, "saved.db", &snapshot_bytes());
    // Without its checksum, the file can be given a user whose name is invalid.
    let mut renamed = snapshot_bytes();
    renamed.truncate(renamed.len() - 32);
    for (old, new) in
        [(&b"root\n\x04root\x12"[..], &b"ro\tt"[..]), (b"authEnabled\x01", b"authEnabled\0")]
    {
        while let Some(at) = renamed.windows(old.len()).position(|it| it == old) {
            renamed[at..][..new.len()].copy_from_slice(new);
        }
    }
    write_file(&temp_dir, "renamed.db", &renamed);
    let occupied = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let listen = format!("--listen-client-urls=https://{}", occupied.local_addr().unwrap());
    for (flag, status, expected) in [
        ("--name=a", 0, "84 keys and 1 lease at revision 98"),
        ("--quota-backend-bytes=20000", 1, "would refuse puts; raise --quota-backend-bytes"),
        ("--max-request-bytes=2000", 1, "\"long\" could not be written again"),
        ("--dry-run=renamed.db", 1, r#"PROBLEM   user "ro\tt" was not imported"#),
        ("--initial-cluster=other=http://127.0.0.1:1", 2, "--initial-cluster"),
        ("--initial-cluster-state=existing", 1, "set --initial-cluster-state new"),
        (
            "--name=it --initial-advertise-peer-urls=http://127.0.0.1:52850 \
             --initial-cluster=it=http://127.0.0.1:52850,removed=http://127.0.0.1:1",
            1,
            "give every member --initial-cluster it=http://127.0.0.1:52850\n",
        ),
        ("--wal-dir=.", 1, "is not empty"),
        ("--data-dir=.", 1, "is not empty"),
        ("--data-dir=saved.db/data", 1, "not a writable directory"),
        ("--name=etcd@host", 0, "use --node-id etcd"),
        ("--dry-run=missing.db", 2, "missing.db"),
        ("--dry-run=", 2, "--dry-run SNAPSHOT"),
    ] {
        let mut arguments = vec!["etcd", "--dry-run", "saved.db", "--auto-tls", &listen];
        arguments.extend(flag.split(' '));
        let (actual, output) = run(&temp_dir, &arguments).await;
        assert!(actual == status && output.contains(expected), "{flag}: {actual}: {output}");
        assert_eq!(fs::read_dir(&temp_dir).unwrap().count(), 2, "{flag}");
    }
}

#[tokio::test]
async fn wrong_file_type_error_names_the_right_flag() {
    let temp_dir = tempfile::tempdir().unwrap();
    write_file(&temp_dir, "etcd.db", &snapshot_bytes());
    write_file(&temp_dir, "conure.backup", &[&b"CONUREBK"[..], &[0; 56]].concat());
    let etcd_hint =
        "an etcd snapshot, not a ConureDB backup; import it with `conure-db restore --from-etcd`";
    let conure_hint =
        "a ConureDB backup, not an etcd snapshot; restore it with `conure-db restore --from`";
    for (arguments, expected) in [
        (&["restore", "--data-dir=data", "--from", "etcd.db"][..], etcd_hint),
        (&["verify-backup", "etcd.db"], etcd_hint),
        (&["restore", "--data-dir=data", "--from-etcd", "conure.backup"], conure_hint),
    ] {
        let (status, output) = run(&temp_dir, arguments).await;
        assert!(status == 1 && output.contains(expected), "{arguments:?}: {output}");
    }
}

#[tokio::test]
async fn imported_user_logs_in_with_the_old_password() {
    let temp_dir = tempfile::tempdir().unwrap();
    write_file(&temp_dir, "saved.db", &snapshot_bytes());
    let (_, output) = run(&temp_dir, &["restore", "--data-dir=data", "--from-etcd=saved.db"]).await;
    assert!(output.contains("1 user and 1 role; authentication is enabled"), "{output}");
    let mut node = server::node("node1", &[]).with_data_dir(&temp_dir.path().join("data"));
    node.start().await.unwrap_or_else(|error| panic!("{error}"));
    let mut client = grpc_client(&node).await;
    assert_eq!(
        code_and_message(client.try_range(get("k/10")).await).1,
        "etcdserver: user name is empty"
    );
    let mut log_in = async |password: &str| -> Result<AuthenticateResponse, _> {
        let request = AuthenticateRequest { name: "root".into(), password: password.into() };
        client.unary("/etcdserverpb.Auth/Authenticate", request).await
    };
    assert_eq!(code_and_message(log_in("wrong").await).0, Code::InvalidArgument);
    client.metadata = vec![("token", log_in("test").await.unwrap().token)];
    client.put(put("k/10", "new")).await;
}
