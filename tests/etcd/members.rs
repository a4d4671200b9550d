//! The `Cluster` and `Maintenance` services, on a three-node cluster and on any single server.

use conure_harness::{DEFAULT_TIMEOUT, NodeProcess, until};
use conuredb::api::access::Role;
use conuredb::etcd::proto::*;
use tonic::{Code, Status};

use crate::etcd::client::{Client, code_and_message, delete, get, put};
use crate::etcd::etcdctl::{Etcdctl, text};
use crate::etcd::node::{grpc_client, http_client, start_node};
use crate::etcd::server::{self, Server};
use crate::etcd::test_users::Admin;

const NO_SPACE: i32 = 1;

pub async fn members(client: &mut Client) -> Result<Vec<Member>, Status> {
    let request = MemberListRequest { linearizable: true };
    let response: MemberListResponse =
        client.unary("/etcdserverpb.Cluster/MemberList", request).await?;
    Ok(response.members)
}

/// Waits until every node lists all nodes as voters with their current client URLs.
async fn wait_for_members(nodes: &[NodeProcess]) -> Vec<Member> {
    let mut expected: Vec<_> = nodes.iter().map(|node| (node.name.clone(), url_of(node))).collect();
    expected.sort();
    let mut last = Vec::new();
    for node in nodes {
        let mut client = grpc_client(node).await;
        last = until(&format!("{} to list all members", node.name), DEFAULT_TIMEOUT, async || {
            let members = members(&mut client).await.ok()?;
            let url = |member: &Member| (member.name.clone(), member.client_urls.concat());
            let mut listed: Vec<_> = members.iter().map(url).collect();
            listed.sort();
            (listed == expected && members.iter().all(|member| !member.is_learner))
                .then_some(members)
        })
        .await
        .unwrap_or_else(|error| panic!("{error}: {expected:?}"));
    }
    last
}

pub async fn wait_until_started(client: &mut Client, id: u64) -> Member {
    let has_started = |member: &Member| member.id == id && !member.name.is_empty();
    let find = async || members(client).await.ok()?.into_iter().find(has_started);
    until("the member to start", DEFAULT_TIMEOUT, find).await.unwrap()
}

pub async fn add_member(client: &mut Client, url: String, is_learner: bool) -> Member {
    let request = MemberAddRequest { peer_urls: vec![url], is_learner };
    let added: MemberAddResponse =
        client.unary("/etcdserverpb.Cluster/MemberAdd", request).await.unwrap();
    added.member.unwrap()
}

pub async fn promote(client: &mut Client, id: u64) -> Result<MembersResponse, Status> {
    client.unary("/etcdserverpb.Cluster/MemberPromote", MemberPromoteRequest { id }).await
}

pub async fn remove(client: &mut Client, id: u64) -> MembersResponse {
    client.unary("/etcdserverpb.Cluster/MemberRemove", MemberRemoveRequest { id }).await.unwrap()
}

fn url_of(node: &NodeProcess) -> String {
    format!("http://{}", node.etcd_addr().unwrap())
}

pub async fn start_three_nodes() -> Vec<NodeProcess> {
    start_three_nodes_with(&[]).await
}

pub async fn start_three_nodes_with(flags: &[&str]) -> Vec<NodeProcess> {
    let mut nodes = vec![start_node("node1", flags).await];
    let seeds = format!("--seeds={}", nodes[0].url());
    for name in ["node2", "node3"] {
        nodes.push(start_node(name, &[flags, &["--bootstrap=false", &seeds]].concat()).await);
    }
    wait_for_members(&nodes).await;
    nodes
}

#[tokio::test]
async fn member_list_has_current_client_urls() {
    let mut nodes = start_three_nodes().await;
    // A node that restarts on other ports announces its new addresses.
    nodes[2].terminate().await.unwrap();
    nodes[2].choose_new_ports().unwrap();
    nodes[2].start().await.unwrap_or_else(|error| panic!("{error}"));
    let members = wait_for_members(&nodes).await;

    let removed_id = members.iter().find(|member| member.name == "node3").unwrap().id;
    let mut client = grpc_client(&nodes[0]).await;
    let request = MemberRemoveRequest { id: removed_id };
    let response: MembersResponse =
        client.unary("/etcdserverpb.Cluster/MemberRemove", request).await.unwrap();
    assert_eq!(response.members.len(), 2);
    nodes.truncate(2);
    wait_for_members(&nodes).await;
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn etcdctl_queries_all_members_and_moves_leader() {
    let nodes = start_three_nodes().await;
    let urls: Vec<String> = nodes.iter().map(url_of).collect();
    let ctl = Etcdctl { endpoint: urls[0].clone() };
    let health = ctl.run("endpoint health --cluster").await;
    let output = text(&[health.stdout, health.stderr].concat());
    for url in &urls {
        let healthy = format!("{url} is healthy: successfully committed proposal: took = ");
        assert!(output.contains(&healthy), "{output}");
    }

    let status = text(&ctl.run("endpoint status --cluster").await.stdout);
    let rows: Vec<Vec<&str>> = status.lines().map(|row| row.split(", ").collect()).collect();
    assert!(urls.iter().all(|url| rows.iter().any(|row| row[0] == url)), "{status}");
    let leaders: Vec<_> = rows.iter().filter(|row| row[4] == "true").collect();
    let [leader] = leaders[..] else { panic!("{status}") };
    let follower = rows.iter().find(|row| row[4] == "false").unwrap();

    let listed = text(&ctl.run("member list").await.stdout);
    assert_eq!(listed.matches(", started, ").count(), 3, "{listed}");

    let all = Etcdctl { endpoint: urls.join(",") };
    let moved = format!("Leadership transferred from {} to {}\n", leader[1], follower[1]);
    all.assert_output(&format!("move-leader {}", follower[1]), &moved).await;
    let mut old_leader = Client::connect(leader[0].trim_start_matches("http://")).await;
    let request = MoveLeaderRequest { target_id: 1 };
    let refused: Result<MoveLeaderResponse, _> =
        old_leader.unary("/etcdserverpb.Maintenance/MoveLeader", request).await;
    assert_eq!(
        code_and_message(refused),
        (Code::FailedPrecondition, "etcdserver: not leader".to_owned())
    );

    let expected: String =
        urls.iter().map(|url| format!("Finished defragmenting etcd member[{url}]\n")).collect();
    all.assert_output("defrag", &expected).await;
}

#[tokio::test]
async fn running_node_is_added_as_learner_and_promoted() {
    let first = start_node("node1", &[]).await;
    let mut client = grpc_client(&first).await;
    let mut second = server::node("node2", &["--bootstrap=false"]);
    let add = |node: &NodeProcess| MemberAddRequest {
        peer_urls: vec![format!("http://{}", node.raft_addr())],
        is_learner: true,
    };
    second.start().await.unwrap_or_else(|error| panic!("{error}"));
    let added: MemberAddResponse =
        client.unary("/etcdserverpb.Cluster/MemberAdd", add(&second)).await.unwrap();
    let learner = added.member.unwrap();
    assert_eq!((learner.is_learner, added.members.len()), (true, 2));
    wait_until_started(&mut client, learner.id).await;
    let again: Result<MemberAddResponse, _> =
        client.unary("/etcdserverpb.Cluster/MemberAdd", add(&second)).await;
    let already_exists = "etcdserver: Peer URLs already exists".to_owned();
    assert_eq!(code_and_message(again), (Code::FailedPrecondition, already_exists));

    let request = MemberPromoteRequest { id: learner.id };
    let promoted: MembersResponse =
        client.unary("/etcdserverpb.Cluster/MemberPromote", request).await.unwrap();
    assert!(promoted.members.iter().all(|member| !member.is_learner), "{promoted:?}");
    wait_for_members(&[first, second]).await;
}

#[tokio::test]
async fn invalid_member_changes_are_refused_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let own_member = members(&mut client).await.unwrap().remove(0);
    let etcd_error = |code, text: &str| (code, format!("etcdserver: {text}"));
    let (unknown, bad_urls) = (
        etcd_error(Code::NotFound, "member not found"),
        etcd_error(Code::InvalidArgument, "given member URLs are invalid"),
    );
    for peer_urls in [vec![], vec!["127.0.0.1:1".to_owned()]] {
        let request = MemberAddRequest { peer_urls, is_learner: false };
        let added: Result<MemberAddResponse, _> =
            client.unary("/etcdserverpb.Cluster/MemberAdd", request).await;
        assert_eq!(code_and_message(added), bad_urls);
    }
    let request = MemberAddRequest { peer_urls: own_member.peer_urls.clone(), is_learner: false };
    let added: Result<MemberAddResponse, _> =
        client.unary("/etcdserverpb.Cluster/MemberAdd", request).await;
    let already_exists = etcd_error(Code::FailedPrecondition, "Peer URLs already exists");
    assert_eq!(code_and_message(added), already_exists);

    let mut change_member = async |path, id| -> Result<MembersResponse, Status> {
        client.unary(path, MemberRemoveRequest { id }).await
    };
    let (remove, promote) =
        ("/etcdserverpb.Cluster/MemberRemove", "/etcdserverpb.Cluster/MemberPromote");
    assert_eq!(code_and_message(change_member(remove, 7).await), unknown);
    // The status code differs between etcd releases.
    let (_, reason) = code_and_message(change_member(remove, own_member.id).await);
    assert_eq!(reason, "etcdserver: re-configuration failed due to not enough started members");
    assert_eq!(code_and_message(change_member(promote, 7).await), unknown);
    let voter = etcd_error(Code::FailedPrecondition, "can only promote a learner member");
    assert_eq!(code_and_message(change_member(promote, own_member.id).await), voter);

    let update = "/etcdserverpb.Cluster/MemberUpdate";
    let same = MemberUpdateRequest { id: own_member.id, peer_urls: own_member.peer_urls.clone() };
    let updated: MembersResponse = client.unary(update, same.clone()).await.unwrap();
    assert_eq!(updated.members[0].peer_urls, own_member.peer_urls);
    let updated: Result<MembersResponse, _> =
        client.unary(update, MemberUpdateRequest { id: 7, ..same }).await;
    assert_eq!(code_and_message(updated), unknown);

    let mut move_leader = async |target_id| -> Result<MoveLeaderResponse, Status> {
        client.unary("/etcdserverpb.Maintenance/MoveLeader", MoveLeaderRequest { target_id }).await
    };
    move_leader(own_member.id).await.expect("a transfer to the current leader succeeds");
    assert_eq!(
        code_and_message(move_leader(7).await),
        etcd_error(Code::FailedPrecondition, "bad leader transferee")
    );
}

#[tokio::test]
async fn nospace_alarm_refuses_puts_until_cleared_as_etcd() {
    let server = Server::start().await;
    let (mut client, mut other) = (server.client().await, server.client().await);
    client.put(put("alarm/a", "1")).await;
    let mut send_alarm = async |action, member_id, alarm| -> Vec<AlarmMember> {
        let request = AlarmRequest { action, member_id, alarm };
        let response: AlarmResponse =
            other.unary("/etcdserverpb.Maintenance/Alarm", request).await.unwrap();
        response.alarms
    };
    let (get_all, activate, deactivate) = (0, 1, 2);
    let alarm = AlarmMember { member_id: 0, alarm: NO_SPACE };
    assert_eq!(send_alarm(deactivate, 0, NO_SPACE).await, []);
    for _ in 0..2 {
        assert_eq!(send_alarm(activate, 0, NO_SPACE).await, std::slice::from_ref(&alarm));
    }
    let no_space = "etcdserver: mvcc: database space exceeded".to_owned();
    let refused = (Code::ResourceExhausted, no_space);
    assert_eq!(code_and_message(client.try_put(put("alarm/a", "2")).await), refused);
    assert_eq!(client.get("alarm/a").await.expect("reads still succeed").value, "1");
    assert_eq!(client.delete(delete("alarm/a")).await.deleted, 1);
    assert_eq!(send_alarm(get_all, 0, 0).await, std::slice::from_ref(&alarm));
    assert_eq!(send_alarm(get_all, 0, NO_SPACE + 1).await, []);
    assert_eq!(send_alarm(deactivate, 0, NO_SPACE).await, [alarm]);
    assert_eq!(send_alarm(get_all, 0, 0).await, []);
    client.put(put("alarm/a", "3")).await;
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn alarm_applies_to_every_node() {
    let nodes = start_three_nodes().await;
    let mut clients = Vec::new();
    for node in &nodes {
        clients.push(grpc_client(node).await);
    }
    let request = AlarmRequest { action: 1, member_id: 7, alarm: NO_SPACE };
    let set: AlarmResponse =
        clients[2].unary("/etcdserverpb.Maintenance/Alarm", request).await.unwrap();
    assert_eq!(set.alarms.len(), 1);
    for client in &mut clients {
        let (code, _) = code_and_message(client.try_put(put("k", "v")).await);
        assert_eq!(code, Code::ResourceExhausted);
        client.range(get("k")).await;
    }
    let by_http = http_client(&nodes[0]).put(b"k", "v", conuredb::types::Condition::None).await;
    assert!(by_http.is_err(), "{by_http:?}");
    let ctl = Etcdctl { endpoint: url_of(&nodes[1]) };
    ctl.assert_output("alarm disarm", "memberID:7 alarm:NOSPACE \n").await;
    for client in &mut clients {
        client.put(put("k", "v")).await;
    }
}

#[tokio::test]
async fn monitor_permission_allows_no_changes() {
    let node = start_node("node1", &["--cluster-secret=open sesame"]).await;
    let ada = Admin::create(&node).await;
    ada.set_role("watcher", Role { monitor: true, ..Role::default() }).await;
    let token = ada.add_user("bob", &["watcher"]).await;

    let mut client = grpc_client(&node).await;
    client.metadata = vec![("token", token.clone())];
    let mut send_alarm = async |action| -> Result<AlarmResponse, Status> {
        let request = AlarmRequest { action, member_id: 0, alarm: NO_SPACE };
        client.unary("/etcdserverpb.Maintenance/Alarm", request).await
    };
    assert_eq!(send_alarm(0).await.unwrap().alarms, []);
    let forbidden = (Code::PermissionDenied, "etcdserver: permission denied".to_owned());
    assert_eq!(code_and_message(send_alarm(1).await), forbidden);
    let defragmented: Result<DefragmentResponse, _> =
        client.unary("/etcdserverpb.Maintenance/Defragment", DefragmentRequest {}).await;
    assert_eq!(code_and_message(defragmented), forbidden);

    let http = conure_harness::http().build().unwrap();
    let metrics = || http.get(format!("{}/metrics", url_of(&node)));
    assert_eq!(metrics().send().await.unwrap().status(), 401);
    let reply = metrics().bearer_auth(&token).send().await.unwrap();
    assert_eq!(reply.status(), 200);
    assert!(reply.text().await.expect("read failed").contains("conuredb_raft_has_leader 1"));
}

#[tokio::test]
async fn member_added_before_it_starts_keeps_its_id() {
    let first = start_node("node1", &[]).await;
    let mut client = grpc_client(&first).await;
    let [mut second, absent] = ["node2", "node3"].map(|name| server::node(name, &["--join"]));
    let peer_url = |node: &NodeProcess| format!("http://{}", node.raft_addr());
    let learner = add_member(&mut client, peer_url(&second), true).await;
    let voter = add_member(&mut client, peer_url(&absent), false).await;
    assert_eq!((&*learner.name, learner.client_urls.len()), ("", 0));
    client.put(put("quorum", "kept")).await;
    let not_ready = "etcdserver: can only promote a learner member which is in sync with leader";
    assert_eq!(promote(&mut client, learner.id).await.unwrap_err().message(), not_ready);
    assert_eq!(remove(&mut client, voter.id).await.members.len(), 2);

    second.start().await.unwrap_or_else(|error| panic!("{error}"));
    assert!(wait_until_started(&mut client, learner.id).await.is_learner);
    promote(&mut client, learner.id).await.unwrap();
    let header = grpc_client(&second).await.range(get("quorum")).await.header;
    assert_eq!(header.unwrap().member_id, learner.id);
    wait_for_members(&[first, second]).await;
}
