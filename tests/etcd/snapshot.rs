//! `Snapshot`: the store as an etcd database file. `compare::snapshot` restores it with a real etcd.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use conuredb::api::access::Role;
use conuredb::etcd::proto::*;
use serde_json::Value;
use sha2::{Digest, Sha256};
use tonic::Code;

use crate::etcd::client::{BidiStream, Client, code_and_message, delete, put, revision};
use crate::etcd::etcdctl::{Etcdctl, text};
use crate::etcd::json::Gateway;
use crate::etcd::node::{grpc_client, start_node};
use crate::etcd::test_users::Admin;

type SnapshotStream = BidiStream<SnapshotRequest, SnapshotResponse>;

const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn etcdctl_saves_a_snapshot_and_restores_it() {
    let node = start_node("node1", &[]).await;
    let ctl = Etcdctl { endpoint: node.etcd_addr().unwrap() };
    let temp_dir = tempfile::tempdir().unwrap();
    let (file, data) = (temp_dir.path().join("snapshot"), temp_dir.path().join("data"));
    let mut client = grpc_client(&node).await;
    client.put(put("a", "1")).await;
    let last = revision(&client.put(put("b", "2")).await.header);
    client.put(put("c", "3")).await;
    client.delete(delete("c")).await;

    let run_ok = |line: String| {
        let ctl = &ctl;
        async move {
            let output = ctl.run(&line).await;
            assert!(output.status.success(), "{line}: {}", text(&output.stderr));
        }
    };
    run_ok(format!("snapshot save {}", file.display())).await;
    let status = ctl.json(&format!("snapshot status {}", file.display())).await;
    // `snapshot status` reports the revision of the most recently written key that exists.
    assert_eq!(status["revision"], last, "{status}");
    run_ok(format!("snapshot restore {} --data-dir {}", file.display(), data.display())).await;
    assert!(data.join("member/snap/db").is_file());
}

/// Collects all messages of a snapshot.
async fn collect_chunks(client: &mut Client) -> Vec<SnapshotResponse> {
    let stream = client.open_stream(SNAPSHOT, SnapshotRequest {}).await;
    let (mut stream, mut chunks): (SnapshotStream, _) = (stream.unwrap(), Vec::new());
    loop {
        chunks.push(stream.next().await);
        // Both the last chunk of the file and the checksum report no remaining bytes.
        if chunks.iter().rev().take(2).all(|chunk| chunk.remaining_bytes == 0) {
            return chunks;
        }
    }
}

#[tokio::test]
async fn snapshot_reports_remaining_bytes_and_ends_with_checksum() {
    let node = start_node("node1", &[]).await;
    let mut client = grpc_client(&node).await;
    let value = vec![7; 300_000].into();
    client.put(PutRequest { value, ..put("long", "") }).await;
    let mut chunks = collect_chunks(&mut client).await;
    let checksum = chunks.pop().unwrap().blob;
    let mut remaining: usize = chunks.iter().map(|chunk| chunk.blob.len()).sum();
    assert_eq!(remaining % 4_096, 0);
    for chunk in &chunks {
        remaining -= chunk.blob.len();
        assert!(chunk.remaining_bytes == remaining as u64 && chunk.blob.len() <= 32 * 1024);
    }
    let file_bytes = chunks.iter().flat_map(|chunk| chunk.blob.to_vec());
    let file_bytes: Vec<u8> = file_bytes.collect();
    assert_eq!(checksum, Sha256::digest(&file_bytes).to_vec());

    let gateway = Gateway::new(&node.etcd_addr().unwrap());
    let (status, lines) = gateway.post_text("/v3/maintenance/snapshot", "{}").await;
    assert_eq!(status, 200, "{lines}");
    let blob = |line: &str| {
        let line: Value = serde_json::from_str(line).expect("JSON");
        BASE64_STANDARD.decode(line["result"]["blob"].as_str().unwrap()).expect("base64")
    };
    let json_bytes: Vec<u8> = lines.lines().flat_map(blob).collect();
    let (json_bytes, checksum) = json_bytes.split_at(json_bytes.len() - checksum.len());
    assert_eq!(checksum, &Sha256::digest(json_bytes)[..]);
    // Compare only the length: the file records the log index, which the node's own entries may have advanced.
    assert_eq!(json_bytes.len(), file_bytes.len());
}

#[tokio::test]
#[cfg(not(feature = "rocksdb"))]
async fn snapshot_carries_the_quotas() {
    use crate::etcd::{migration::run, node::http_client, server};

    let (node, temp_dir) = (start_node("node1", &[]).await, tempfile::tempdir().unwrap());
    http_client(&node).set_quota(b"a", None, Some(1)).await.unwrap();
    let mut client = grpc_client(&node).await;
    client.put(put("a1", "1")).await;
    let file = Vec::from_iter(collect_chunks(&mut client).await.into_iter().flat_map(|it| it.blob));
    std::fs::write(temp_dir.path().join("file"), file).unwrap();
    let (status, output) =
        run(&temp_dir, &["restore", "--data-dir=data", "--from-etcd=file"]).await;
    assert_eq!(status, 0, "{output}");
    let mut copy = server::node("node1", &[]).with_data_dir(&temp_dir.path().join("data"));
    copy.start().await.unwrap();
    let (_, message) = code_and_message(grpc_client(&copy).await.try_put(put("a2", "1")).await);
    assert!(message.contains("1 of 1 keys"), "{message}");
}

#[tokio::test]
async fn snapshot_requires_backup_permission() {
    let node = start_node("node1", &[]).await;
    let ada = Admin::create(&node).await;
    ada.set_role("keeper", Role { backup: true, ..Role::default() }).await;
    ada.set_role("watchman", Role { monitor: true, ..Role::default() }).await;
    let mut client = grpc_client(&node).await;
    client.metadata = vec![("token", ada.add_user("bob", &["watchman"]).await)];
    let refused = client.open_stream::<_, SnapshotResponse>(SNAPSHOT, SnapshotRequest {}).await;
    assert_eq!(code_and_message(refused.map(drop)).0, Code::PermissionDenied);
    let token = ada.add_user("eve", &["keeper"]).await;
    client.metadata = vec![("token", token.clone())];
    assert!(collect_chunks(&mut client).await.len() > 1);

    // Write more than can be buffered for a client that does not read.
    let mut writer = grpc_client(&node).await;
    writer.metadata = vec![("token", ada.add_user("joe", &["admin"]).await)];
    for key in ["a", "b", "c", "d", "e", "f", "g", "h"] {
        writer.put(PutRequest { value: vec![7; 1_000_000].into(), ..put(key, "") }).await;
    }
    let stream = client.open_stream(SNAPSHOT, SnapshotRequest {}).await;
    let mut stream: SnapshotStream = stream.unwrap();
    stream.next().await;
    ada.revoke_token(&token).await;
    let error = loop {
        if let Err(error) = stream.try_next().await {
            break error;
        }
    };
    assert_eq!(error.code(), Code::PermissionDenied, "{error}");
}
