//! Liveness and readiness probes: `/livez` and `/readyz`.
//!
//! Each is a list of checks. A subpath runs a single check, and `exclude=NAME` skips one.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use tokio::time::timeout;
use tonic::Status;

use super::http_endpoints::has_parameter;
use crate::etcd::cluster::members::{self, alarms, probe_read};
use crate::etcd::proto::{HealthCheckRequest, HealthCheckResponse};
use crate::etcd::rpc::call::Call;
use crate::etcd::rpc::stream::{RequestStream, ResponseSender};
use crate::types::AlarmKind;

/// The status with which `Health/Watch` reports a service that `Health/Check` does not find.
const SERVICE_UNKNOWN: i32 = 3;

/// The interval at which `Health/Watch` checks the status.
const HEALTH_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

const PROBES: [(&str, &[Check]); 2] = [
    ("/livez", &[Check::SerializableRead]),
    (
        "/readyz",
        &[
            Check::DataCorruption,
            Check::SerializableRead,
            Check::LinearizableRead,
            Check::NonLearner,
        ],
    ),
];

/// Returns the checks that a path selects, or none if it is not a probe.
pub(crate) fn checks_for_path(path: &str) -> &'static [Check] {
    let match_probe =
        |(root, checks): &(&str, &'static [Check])| Some((path.strip_prefix(root)?, *checks));
    match PROBES.iter().find_map(match_probe) {
        Some(("", all)) => all,
        Some((name, all)) => {
            let is_named = |check: &Check| name.strip_prefix('/') == Some(check.into());
            all.iter().position(is_named).map_or(&[], |index| &all[index..=index])
        }
        None => &[],
    }
}

/// Runs all checks that are not excluded. Returns a line for each, as `Err` if any failed.
pub(crate) async fn run_all(
    path: &str,
    checks: &[Check],
    query: &str,
    call: &Call,
) -> Result<String, String> {
    let (mut lines, mut has_failed) = (String::new(), false);
    for check in checks {
        let name: &str = check.into();
        if has_parameter(query, "exclude", name) {
            continue;
        }
        match check.run(call).await {
            Ok(()) => lines += &format!("[+]{name} ok\n"),
            Err(reason) => {
                has_failed = true;
                lines += &format!("[-]{name} failed: {reason}\n");
            }
        }
    }
    if !has_failed
        && path == "/readyz"
        && let Err(reason) = report_ready(call)
    {
        return Err(format!("{lines}[-]shutdown failed: {reason}"));
    }
    if has_failed { Err(lines) } else { Ok(lines) }
}

/// Completes a probe by which a load balancer may route: fails it during a drain, and otherwise records that the node is polled.
pub(crate) fn report_ready(call: &Call) -> Result<(), &'static str> {
    let drain = &call.frontend().drain;
    drain.reason().map_or(Ok(()), Err).inspect(|()| drain.note_probe())
}

/// Serves `grpc.health.v1.Health/Watch`. Each change of the status is sent.
pub(crate) async fn watch_health(
    mut requests: RequestStream<HealthCheckRequest>,
    responses: ResponseSender<HealthCheckResponse>,
    call: Arc<Call>,
) -> Result<(), Status> {
    let Some(request) = requests.next().await.transpose()? else { return Ok(()) };
    let mut sent = None;
    loop {
        let checked = members::health(request.clone(), call.clone()).await;
        let status = checked.map_or(SERVICE_UNKNOWN, |response| response.status);
        if sent.replace(status) != Some(status) {
            // A client that has left is noticed below.
            let _ = responses.send(Ok(HealthCheckResponse { status })).await;
        }
        if timeout(HEALTH_INTERVAL, responses.closed()).await.is_ok() {
            return Ok(());
        }
    }
}

impl Check {
    async fn run(self, call: &Call) -> Result<(), String> {
        let read = async |is_serializable| match probe_read(is_serializable, call).await {
            Ok(()) => Ok(()),
            Err(error) => Err(error.message().to_owned()),
        };
        let require =
            |condition, reason: &str| if condition { Ok(()) } else { Err(reason.to_owned()) };
        match self {
            Check::SerializableRead => read(true).await,
            Check::LinearizableRead => read(false).await,
            Check::NonLearner => require(!call.state().is_learner, "this node is a learner"),
            Check::DataCorruption => {
                let is_corrupt = alarms(call).iter().any(|alarm| alarm.kind == AlarmKind::Corrupt);
                require(!is_corrupt, "alarm activated: CORRUPT")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_selects_all_checks_or_one() {
        assert_eq!(checks_for_path("/livez"), [Check::SerializableRead]);
        assert_eq!(checks_for_path("/readyz").len(), 4);
        assert_eq!(checks_for_path("/readyz/non_learner"), [Check::NonLearner]);
        for other in ["/", "/livezy", "/livez/", "/livez/non_learner", "/readyz/x"] {
            assert_eq!(checks_for_path(other), [], "{other}");
        }
    }
}
