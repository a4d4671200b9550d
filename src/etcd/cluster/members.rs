//! Cluster information: the member list, node status, alarms and health.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tonic::Status;

use crate::etcd::error::{self, EtcdError, failed_precondition, from_rejected_write};
use crate::etcd::maintenance::http_endpoints::has_parameter;
use crate::etcd::maintenance::probes::report_ready;
use crate::etcd::proto::{
    AlarmMember, AlarmRequest, AlarmResponse, HealthCheckRequest, HealthCheckResponse, Member,
    MemberListRequest, MemberListResponse, StatusRequest,
};
use crate::etcd::proto::{DowngradeInfo, StatusResponse};
use crate::etcd::rpc::call::Call;
use crate::frontend::eventual::{self, Claim};
use crate::frontend::node;
use crate::types::{Alarm, AlarmKind, MAX_ALARMS, Operation, Outcome};
use conure_node::actors::messages::Members;

/// The etcd version whose API is served: the one that tests/conformance compares with. Clients parse it to decide which
/// features to use.
pub const VERSION: &str = "3.7.5";

/// The reported cluster version.
pub(crate) const CLUSTER_VERSION: &str = "3.7.0";

/// The actions of an alarm request.
const GET: i32 = 0;
const ACTIVATE: i32 = 1;
const DEACTIVATE: i32 = 2;

/// The alarm types.
const NO_SPACE: i32 = 1;
const CORRUPT: i32 = 2;

const SERVING: i32 = 1;
const NOT_SERVING: i32 = 2;

const ADDRESS_POLLS: usize = 40;
const ADDRESS_POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) async fn member_list(
    request: MemberListRequest,
    call: Arc<Call>,
) -> Result<MemberListResponse, Status> {
    if request.linearizable {
        drop(call.read(false).await?);
    }
    let members = list_members(&call).await?;
    // As in etcd, the header has no revision.
    Ok(MemberListResponse { header: call.header(0), members })
}

/// Returns this node's view of the membership.
pub(crate) async fn local_membership(call: &Call) -> Result<Members, Status> {
    node::members(call.frontend()).await.map_err(error::from_node_error)
}

/// Returns the members in etcd's format.
pub(crate) async fn list_members(call: &Call) -> Result<Vec<Member>, Status> {
    let mut members = local_membership(call).await?.members;
    // A node that was restored or recovered announces its address a moment after its first election.
    for _ in 0..ADDRESS_POLLS {
        if members.iter().all(|member| !member.raft_addr.is_empty()) {
            break;
        }
        tokio::time::sleep(ADDRESS_POLL_INTERVAL).await;
        members = local_membership(call).await?.members;
    }
    let (options, own_id) = (&call.etcd.options, call.state().node_id);
    let mut table =
        call.frontend().gateway.diagnostics.member_attributes().map_err(error::from_node_error)?;
    let etcd_state = call.frontend().gateway.etcd.borrow().clone();
    let split = |urls: Option<&String>| {
        urls.iter().flat_map(|it| it.split(',')).map(String::from).collect()
    };
    // This node knows its own name and URLs before it has published them to the cluster.
    if let Some(name) = &call.etcd.options.policy.member_name {
        table.entry(own_id).or_default().name = Some(name.clone());
    }
    let converted = members.into_iter().map(|member| {
        let attributes = table.remove(&member.node_id).unwrap_or_default();
        let (is_https, address) = attributes
            .updated_url(&member.raft_addr)
            .map_or((options.peers_have_tls, &member.raft_addr), |url| {
                (url.is_https, &url.address)
            });
        Member {
            id: member.node_id,
            peer_urls: vec![format!("{}://{address}", if is_https { "https" } else { "http" })],
            // etcd's clients recognize a member that has not started by its empty name.
            name: if member.reservation().is_some() {
                String::new()
            } else {
                attributes.name.unwrap_or(member.name)
            },
            client_urls: split(if member.node_id == own_id {
                Some(&options.url)
            } else {
                etcd_state.urls.get(&member.node_id)
            }),
            is_learner: !member.voter,
        }
    });
    Ok(converted.collect())
}

pub(crate) async fn status(_: StatusRequest, call: Arc<Call>) -> Result<StatusResponse, Status> {
    let status = node::status(call.frontend()).await.map_err(error::from_node_error)?;
    let no_leader = status.leader.is_none().then(|| "etcdserver: no leader".to_owned());
    let alarms = cluster_alarms(&call);
    let alarms = alarms
        .iter()
        .map(|alarm| format!("memberID:{} alarm:{} ", alarm.node_id, alarm_name(alarm)));
    Ok(StatusResponse {
        header: call.header(status.revision.max(call.etcd.acknowledged_revision.revision())),
        version: VERSION.to_owned(),
        db_size: status.db_file_bytes as i64,
        leader: status.leader.map_or(0, |leader| leader.node_id),
        raft_index: status.commit_index,
        raft_term: status.term,
        raft_applied_index: status.applied_index,
        errors: no_leader.into_iter().chain(alarms).collect(),
        db_size_in_use: status.db_live_bytes as i64,
        is_learner: call.state().is_learner,
        storage_version: CLUSTER_VERSION.to_owned(),
        db_size_quota: call.frontend().gateway.diagnostics.storage().quota_bytes as i64,
        downgrade_info: Some(DowngradeInfo {}),
    })
}

/// Returns the alarms that were set, plus `NOSPACE` for this node while its disk is full or its quota is reached.
pub(crate) fn alarms(call: &Call) -> BTreeSet<Alarm> {
    let frontend = call.frontend();
    let mut alarms = frontend.gateway.etcd.borrow().alarms.clone();
    let storage = frontend.gateway.diagnostics.storage();
    if storage.is_full || storage.is_over_quota {
        alarms.insert(Alarm { kind: AlarmKind::NoSpace, node_id: call.state().node_id });
    }
    alarms
}

/// Returns [`alarms`], plus `NOSPACE` for each other member whose disk is full. Those do not affect this node's health.
fn cluster_alarms(call: &Call) -> BTreeSet<Alarm> {
    let full_peers = call.frontend().gateway.diagnostics.storage().full_peers.into_keys();
    let of_peers = full_peers.map(|node_id| Alarm { kind: AlarmKind::NoSpace, node_id });
    alarms(call).into_iter().chain(of_peers).collect()
}

fn alarm_name(alarm: &Alarm) -> &'static str {
    match alarm.kind {
        AlarmKind::NoSpace => "NOSPACE",
        AlarmKind::Corrupt => "CORRUPT",
    }
}

/// Lists the alarms of one type or of all types, or sets or clears an alarm.
pub(crate) async fn alarm(request: AlarmRequest, call: Arc<Call>) -> Result<AlarmResponse, Status> {
    let kind = match request.alarm {
        NO_SPACE => Some(AlarmKind::NoSpace),
        CORRUPT => Some(AlarmKind::Corrupt),
        _ => None,
    };
    let alarm = kind.map(|kind| Alarm { kind, node_id: request.member_id });
    let affected = match (request.action, alarm) {
        (GET, _) => {
            let is_requested = |alarm: &Alarm| kind.is_none_or(|kind| kind == alarm.kind);
            cluster_alarms(&call).into_iter().filter(is_requested).collect()
        }
        (ACTIVATE, Some(alarm)) => match set_alarm(alarm, true, &call).await? {
            true => vec![alarm],
            false => {
                let message =
                    format!("the limit of {MAX_ALARMS} alarms is reached; clear an alarm first");
                return Err(failed_precondition(message));
            }
        },
        (DEACTIVATE, Some(alarm)) => {
            Vec::from_iter(set_alarm(alarm, false, &call).await?.then_some(alarm))
        }
        // As in etcd, an alarm without a type is ignored.
        _ => Vec::new(),
    };
    let entries = affected.into_iter().map(|Alarm { kind, node_id }| AlarmMember {
        member_id: node_id,
        alarm: match kind {
            AlarmKind::NoSpace => NO_SPACE,
            AlarmKind::Corrupt => CORRUPT,
        },
    });
    Ok(AlarmResponse { header: call.current_header(), alarms: entries.collect() })
}

/// Sets or clears an alarm. Returns `false` if there are too many alarms to set another, or if the one to clear does
/// not exist.
async fn set_alarm(alarm: Alarm, is_on: bool, call: &Call) -> Result<bool, Status> {
    match call.write(Operation::SetAlarm { alarm, is_on }).await? {
        Outcome::None => Ok(true),
        Outcome::ConditionFailed { .. } => Ok(false),
        outcome => Err(from_rejected_write(outcome)),
    }
}

/// Serves gRPC's standard health check. The empty service name means the whole server.
pub(crate) async fn health(
    request: HealthCheckRequest,
    call: Arc<Call>,
) -> Result<HealthCheckResponse, Status> {
    request.service.is_empty().ok_or_else(|| Status::not_found("unknown service"))?;
    let status = if report_ready(&call).is_ok() { SERVING } else { NOT_SERVING };
    Ok(HealthCheckResponse { status })
}

/// Checks for `/health` that there are no alarms and that this node serves reads. The query may exclude alarms, and
/// request a serializable read.
pub(crate) async fn check_health(query: &str, call: &Call) -> Result<(), String> {
    let is_excluded = |alarm: &Alarm| has_parameter(query, "exclude", alarm_name(alarm));
    if let Some(alarm) = alarms(call).iter().find(|alarm| !is_excluded(alarm)) {
        return Err(format!("ALARM {}", alarm_name(alarm)));
    }
    let is_serializable = has_parameter(query, "serializable", "true");
    match probe_read(is_serializable, call).await {
        Ok(()) => Ok(()),
        Err(error) if EtcdError::of(&error) == Some(EtcdError::NoLeader) => {
            Err("RAFT NO LEADER".to_owned())
        }
        Err(error) => Err(format!("RANGE ERROR:{}", error.message())),
    }
}

/// Performs the read of a health check. A serializable (local) read must succeed without a quorum, so unlike a client's
/// read it does not wait until this member has applied the writes that it has acknowledged.
pub(crate) async fn probe_read(is_serializable: bool, call: &Call) -> Result<(), Status> {
    if !is_serializable {
        eventual::check(Claim::Readiness, call.frontend())
            .map_err(|it| Status::unavailable(it.to_string()))?;
    }
    // A new store is at revision 0 until its first election, and its reads are linearizable until then.
    let is_local = is_serializable && call.state().revision > 0;
    if is_local { call.read_local().await } else { call.read(false).await }.map(drop)
}
