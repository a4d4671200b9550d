use tokio::io::AsyncWriteExt;
use tokio::sync::watch;

use super::*;
use crate::types::{NEWEST_LEVEL, OLDEST_LIVE_LEVEL};

fn info(cluster: u128, node_id: NodeId) -> PeerInfo {
    PeerInfo {
        cluster_id: ClusterId(cluster),
        node_id,
        name: format!("node{node_id}"),
        raft_addr: "a:1".into(),
        http_addr: "http://a:2".into(),
    }
}

type HandshakeResults = (Result<PeerInfo, HandshakeError>, Result<Caller, HandshakeError>);

async fn run_handshake(
    caller: PeerInfo,
    purpose: Purpose,
    listener: PeerInfo,
    secrets: (&'static str, &'static str),
) -> HandshakeResults {
    let versions = versions(NEWEST_LEVEL, OLDEST_LIVE_LEVEL);
    run_handshake_at(NEWEST_LEVEL, &versions, caller, purpose, listener, secrets).await
}

async fn run_handshake_at(
    version: Level,
    versions: &Versions,
    caller: PeerInfo,
    purpose: Purpose,
    listener: PeerInfo,
    secrets: (&'static str, &'static str),
) -> HandshakeResults {
    let (mut a, b) = tokio::io::duplex(1024);
    let mut b = Opened::plain(Box::new(b));
    let (ours, theirs) = (Secret::new(secrets.0), Secret::new(secrets.1));
    tokio::join!(
        async move { call(&mut a, version, caller, purpose, &ours, 1).await },
        async move { answer(&mut b, listener, &theirs, versions, 2).await },
    )
}

/// Returns the versions of a node that supports up to `newest`, in a cluster at `level`.
fn versions(newest: Level, level: Level) -> Versions {
    Versions::new(newest, watch::Sender::new(level).subscribe())
}

#[tokio::test]
async fn members_of_one_cluster_exchange_peer_info() {
    let purpose = Purpose::Member { expect: 2 };
    let (caller_result, listener_result) =
        run_handshake(info(9, 1), purpose, info(9, 2), ("s", "s")).await;
    assert_eq!(caller_result.unwrap(), info(9, 2));
    let caller = Caller { info: info(9, 1), purpose, version: NEWEST_LEVEL };
    assert_eq!(listener_result.unwrap(), caller);
}

#[tokio::test]
async fn caller_version_is_used_if_listener_and_cluster_support_it() {
    const NEW: Level = NEWEST_LEVEL;
    const OLD: Level = OLDEST_LIVE_LEVEL;
    let (member, introduction) = (Purpose::Member { expect: 2 }, Purpose::Introduction);
    // Caller's version, listener's newest version, its cluster's level, purpose, and whether the handshake succeeds.
    let cases = [
        (NEW, NEW, OLD, member, true),
        (OLD, NEW, OLD, member, true),
        (OLD, OLD, OLD, member, true),
        (NEW, OLD, OLD, member, false),
        (OLD, NEW, NEW, member, false),
        (OLD, NEW, NEW, introduction, true),
        (NEW + 1, NEW, OLD, introduction, false),
    ];
    for (version, newest, level, purpose, succeeds) in cases {
        let (versions, secrets) = (versions(newest, level), ("s", "s"));
        let results =
            run_handshake_at(version, &versions, info(9, 1), purpose, info(9, 2), secrets).await;
        let case = format!("{version} to {newest} at level {level}: {results:?}");
        match results {
            (Ok(_), Ok(caller)) => assert!(succeeds && caller.version == version, "{case}"),
            (Err(HandshakeError::Rejected(reject)), Err(_)) => {
                assert!(!succeeds, "{case}");
                assert_eq!(reject, Reject::Version { theirs: newest, ours: version }, "{case}");
            }
            _ => panic!("{case}"),
        }
    }
}

#[tokio::test]
async fn both_sides_learn_the_way_out_if_the_caller_is_older_than_0_8() {
    // A store below the oldest live level does not make such a caller acceptable.
    let (old, secrets) = (OLDEST_LIVE_LEVEL - 1, ("s", "s"));
    for purpose in [Purpose::Member { expect: 2 }, Purpose::Introduction] {
        let versions = versions(NEWEST_LEVEL, old);
        let (caller, listener) =
            run_handshake_at(old, &versions, info(9, 1), purpose, info(9, 2), secrets).await;
        for error in [caller.unwrap_err(), listener.unwrap_err()] {
            assert!(error.to_string().contains("upgrade all members to 0.8 first"), "{error}");
        }
    }
}

/// Pins the encoding that nodes of every version send and expect, so that even the oldest can be told why it is refused.
#[test]
fn version_6_encoding_is_stable() {
    let (purpose, info) = (Purpose::Member { expect: 2 }, info(9, 1));
    let hello = Hello { magic: MAGIC, version: 6, purpose, info: info.clone(), nonce: 3 };
    let expected = b"ConureDB\x06\0\x02\x09\x01\x05node1\x03a:1\x0ahttp://a:2\x03";
    assert_eq!(codec::encode(&hello).unwrap(), expected);
    let welcome = Welcome { version: 6, info, nonce: 4 };
    let expected = b"\0\x06\x09\x01\x05node1\x03a:1\x0ahttp://a:2\x04";
    let encoded = codec::encode(&Reply::Welcome { welcome, proof: [7; 32] }).unwrap();
    assert_eq!(encoded, [&expected[..], &[7; 32]].concat());
    let reject = Reply::Reject(Reject::Version { theirs: 7, ours: 6 });
    assert_eq!(codec::encode(&reject).unwrap(), [2, 0, 7, 6]);
}

#[tokio::test]
async fn wrong_cluster_node_or_secret_is_rejected_with_a_reason() {
    let cases = [
        (info(8, 1), Purpose::Member { expect: 2 }, ("s", "s"), "belongs to cluster"),
        (info(0, 1), Purpose::Member { expect: 2 }, ("s", "s"), "belongs to cluster"),
        (info(9, 1), Purpose::Member { expect: 3 }, ("s", "s"), "incarnation"),
        (info(9, 1), Purpose::Member { expect: 2 }, ("s", "t"), "secrets differ"),
        (info(9, 1), Purpose::Introduction, ("", "t"), "secrets differ"),
    ];
    for (caller, purpose, secrets, reason) in cases {
        let (caller_result, listener_result) =
            run_handshake(caller, purpose, info(9, 2), secrets).await;
        assert!(caller_result.unwrap_err().to_string().contains(reason), "{reason}");
        assert!(listener_result.is_err(), "{reason}");
    }
}

#[tokio::test]
async fn foreign_peer_is_identified_only_after_proving_the_secret() {
    let member = Purpose::Member { expect: 3 };
    let (caller_result, listener_result) =
        run_handshake(info(8, 1), member, info(9, 2), ("s", "s")).await;
    std::assert_matches!(caller_result, Err(HandshakeError::Rejected(Reject::WrongNode { .. })));
    let caller = match listener_result {
        Err(HandshakeError::Astray { caller, .. }) => *caller,
        other => panic!("{other:?}"),
    };
    assert_eq!(caller, info(8, 1));
    let (_, listener_result) = run_handshake(info(8, 1), member, info(9, 2), ("t", "s")).await;
    assert!(!matches!(listener_result, Err(HandshakeError::Astray { .. })));
}

#[tokio::test]
async fn introductions_work_across_clusters() {
    let (caller_result, listener_result) =
        run_handshake(info(8, 1), Purpose::Introduction, info(9, 2), ("s", "s")).await;
    assert!(caller_result.is_ok() && listener_result.is_ok());
}

#[tokio::test(start_paused = true)]
async fn invalid_or_missing_hello_fails_within_the_timeout() {
    for garbage in [&b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"[..], &[0xff; 64], b""] {
        let (mut a, b) = tokio::io::duplex(1024);
        a.write_all(garbage).await.unwrap();
        let versions = versions(NEWEST_LEVEL, OLDEST_LIVE_LEVEL);
        let result =
            answer(&mut Opened::plain(Box::new(b)), info(9, 2), &Secret::default(), &versions, 2)
                .await;
        assert!(result.is_err());
    }
}

#[test]
fn handshake_has_its_recorded_bytes() {
    let (name, raft_addr, http_addr) = ("n".into(), "r".into(), "h".into());
    let info = PeerInfo { cluster_id: ClusterId(1), node_id: 2, name, raft_addr, http_addr };
    let rest = [1, 2, 1, b'n', 1, b'r', 1, b'h', 4];
    for (purpose, bytes) in
        [(Purpose::Member { expect: 3 }, &[11, 0, 3][..]), (Purpose::Introduction, &[11, 1])]
    {
        let hello = Hello { magic: MAGIC, version: 11, purpose, info: info.clone(), nonce: 4 };
        assert_eq!(codec::encode(&hello).unwrap(), [b"ConureDB", bytes, &rest].concat());
    }
    let welcome =
        Reply::Welcome { welcome: Welcome { version: 11, info, nonce: 4 }, proof: [5; 32] };
    assert_eq!(codec::encode(&welcome).unwrap(), [&[0, 11][..], &rest, &[5; 32]].concat());
    assert_eq!(codec::encode(&Reply::Accepted).unwrap(), [1]);
    for (reject, bytes) in [
        (Reject::Version { theirs: 6, ours: 7 }, &[2, 0, 6, 7][..]),
        (Reject::WrongCluster { theirs: ClusterId(6), ours: ClusterId(7) }, &[2, 1, 6, 7]),
        (Reject::WrongNode { name: "n".into(), found: 6, wanted: 7 }, &[2, 2, 1, b'n', 6, 7]),
        (Reject::WrongSecret, &[2, 3]),
        (Reject::Other { why: "w".into() }, &[2, 4, 1, b'w']),
    ] {
        assert_eq!(codec::encode(&Reply::Reject(reject)).unwrap(), bytes);
    }
}
