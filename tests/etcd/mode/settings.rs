//! The settings and procedures of common deployments.

use conure_harness::{DEFAULT_TIMEOUT, until};
use conuredb::etcd::proto::*;
use tonic::{Code, Status};

use super::{Process, free_address, initial_cluster, start_cluster, wait_for_voters};
use crate::etcd::client::{Client, get, put};
use crate::etcd::members::{add_member, members, wait_until_started};

async fn update(client: &mut Client, id: u64, url: &str) -> Result<Vec<String>, Status> {
    let request = MemberUpdateRequest { id, peer_urls: vec![url.into()] };
    let response: MembersResponse =
        client.unary("/etcdserverpb.Cluster/MemberUpdate", request).await?;
    Ok(response.members.into_iter().find(|it| it.id == id).unwrap().peer_urls)
}

#[tokio::test]
async fn member_has_a_long_name_and_returns_under_another_name_and_url() {
    let long = &*"b".repeat(100).leak();
    let mut all = ["a", long].map(Process::new);
    let before = start_cluster(&mut all, "--data-dir=data").await;
    let (mut client, url) = (all[0].ready().await, format!("http://{}", free_address()));
    until("the long name", DEFAULT_TIMEOUT, async || {
        members(&mut client).await.ok().filter(|it| it[1].name == long)
    })
    .await
    .unwrap();
    let taken = update(&mut client, before[1].id, &all[0].peer).await.unwrap_err();
    assert_eq!(taken.message(), "etcdserver: Peer URLs already exists");
    assert_eq!(update(&mut client, before[1].id, &url).await.unwrap(), [&*url]);
    client.put(put("k", "v")).await;

    all[1].kill().await;
    all[1].spawn(&format!("--data-dir=data --name=renamed --listen-peer-urls={url}"));
    let expected = Member { name: "renamed".into(), peer_urls: vec![url], ..before[1].clone() };
    until("the new name", DEFAULT_TIMEOUT, async || {
        members(&mut client).await.ok().filter(|it| it.contains(&expected))
    })
    .await
    .unwrap();
}

#[tokio::test]
async fn renamed_member_is_replaced_only_under_its_listed_name() {
    let mut all = ["a", "b", "c"].map(Process::new);
    start_cluster(&mut all, "").await;
    let mut client = all[0].ready().await;
    all[2].kill().await;
    all[2].spawn("--name=x --data-dir=c.etcd");
    until("the new name", DEFAULT_TIMEOUT, async || {
        members(&mut client).await.ok().filter(|it| it[2].name == "x")
    })
    .await
    .unwrap();
    all[2].kill().await;

    let mut newcomer = Process::new("c");
    newcomer.spawn(&format!(
        "{} --initial-cluster-state=existing",
        initial_cluster([&all[0], &newcomer])
    ));
    newcomer.wait_for_log("c is the first name of member x").await;
    newcomer.kill().await;

    all[2].name = "x";
    let list = initial_cluster(&all);
    all[2].spawn(&list);
    assert_eq!(wait_for_voters(&mut all[2].ready().await, 3).await[2].name, "x");
}

#[tokio::test]
async fn unstarted_member_joins_at_its_updated_url() {
    let mut all = ["a", "b"].map(Process::new);
    all[0].spawn("");
    let mut client = all[0].ready().await;
    let added = add_member(&mut client, format!("http://{}", free_address()), false).await;
    assert!(!added.is_learner);
    update(&mut client, added.id, &all[1].peer).await.unwrap();
    let list = initial_cluster(&all);
    all[1].spawn(&format!("{list} --initial-cluster-state=existing"));
    assert_eq!(wait_until_started(&mut client, added.id).await.name, "b");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn cluster_moves_to_peer_tls_one_member_at_a_time() {
    let mut all = ["a", "b"].map(Process::new);
    start_cluster(&mut all, "").await;
    for flags in ["--peer-auto-tls --peer-tls-mixed", "--peer-auto-tls"] {
        for process in &mut all {
            process.kill().await;
            process.peer = process.peer.replace("http:", "https:");
            process.spawn(flags);
            wait_for_voters(&mut process.ready().await, 2).await;
            assert!(process.log().contains("does not authenticate"));
        }
    }
}

#[tokio::test]
async fn port_zero_small_quota_and_leftovers_are_accepted() {
    let mut process = Process::new("a");
    let urls = ["listen-client", "listen-peer", "initial-advertise-peer"]
        .map(|it| format!("{it}-urls: http://127.0.0.1:0\n"));
    let others = "enable-v2: true\nquota-backend-bytes: 5120\nauto-compaction-mode: revision\nauto-compaction-retention: 5m";
    std::fs::write(process.home.path().join("etcd.yml"), urls.concat() + others).unwrap();
    process.spawn("--config-file=etcd.yml");
    process.wait_for_log("ready to serve").await;
    let log = process.log();
    process.client =
        log.split_once("advertised as http://").unwrap().1.split('"').next().unwrap().into();
    let mut client = process.ready().await;
    assert!(!wait_for_voters(&mut client, 1).await[0].peer_urls[0].ends_with(":0"));
    assert_eq!(client.try_put(put("k", "v")).await.unwrap_err().code(), Code::ResourceExhausted);
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn authentication_follows_etcd() {
    let mut process = Process::new("a");
    process.spawn("--auth-token=jwt,priv-key=log,sign-method=RS256,ttl=1s");
    let mut client = process.ready().await;
    let lease = crate::etcd::lease::grant(&mut client).await;
    client.put(PutRequest { lease, ..put("k", "v") }).await;
    for line in ["user add app:secret", "user add root --no-password", "auth enable"] {
        process.ctl(line).await;
    }
    let status: AuthStatusResponse =
        client.unary("/etcdserverpb.Auth/AuthStatus", AuthRequest::default()).await.unwrap();
    assert!(status.enabled);

    let login = AuthenticateRequest { name: "app".into(), password: "secret".into() };
    let login: AuthenticateResponse =
        client.unary("/etcdserverpb.Auth/Authenticate", login).await.unwrap();
    client.metadata = vec![("token", login.token)];
    let has_expired = async || {
        client.try_range(get("k")).await.err().filter(|it| it.code() == Code::Unauthenticated)
    };
    until("the token's expiry", DEFAULT_TIMEOUT, has_expired).await.unwrap();

    client.metadata = vec![("authorization", "Basic YXBwOnNlY3JldA==".into())];
    let list: Result<LeaseLeasesResponse, _> =
        client.unary("/etcdserverpb.Lease/LeaseLeases", LeaseLeasesRequest {}).await;
    let keys: Result<LeaseTimeToLiveResponse, _> = client
        .unary(
            "/etcdserverpb.Lease/LeaseTimeToLive",
            LeaseTimeToLiveRequest { id: lease, keys: true },
        )
        .await;
    assert_eq!([list.unwrap_err().code(), keys.unwrap_err().code()], [Code::PermissionDenied; 2]);
}

#[tokio::test]
async fn refused_gateway_request_may_finish_its_body() {
    let mut process = Process::new("a");
    process.spawn("");
    process.ready().await;
    let socket = tokio::net::TcpStream::connect(&process.client).await.unwrap();
    let (mut sender, connection) = h2::client::handshake(socket).await.unwrap();
    tokio::spawn(connection);
    let request =
        || http::Request::post(format!("http://{}/v3/unknown", process.client)).body(()).unwrap();
    let (response, mut body) = sender.send_request(request(), false).unwrap();
    assert_eq!(response.await.unwrap().status(), 404);
    // A reset of the first stream would arrive before this response.
    sender.send_request(request(), true).unwrap().0.await.unwrap();
    body.send_data("{}".into(), true).unwrap();
}
