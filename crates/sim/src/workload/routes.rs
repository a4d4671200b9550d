//! The ways in which a write reaches a node. On each, the response must be the outcome that the reference model has.

use conure_node::actors::messages::RequestError;
use conuredb::types::{Operation, Outcome, RequestId};
use tokio::time::timeout;

use super::etcd::writes::EtcdWrite;
use super::outcomes::is_same_outcome;
use super::{Workload, admin};
use crate::client;
use crate::coverage::Condition;
use crate::features::{Choose, Feature};
use crate::group::Observer;
use crate::http::{self, NoResponse, Request};
use crate::reference::WriteCall;

/// One in this many HTTP clients disconnects right after its request.
const CANCEL_ONE_IN: u64 = 50;

pub(super) enum IdempotencyKey {
    Sequence(RequestId),
    Opaque(String),
}

impl IdempotencyKey {
    pub fn request_id(&self) -> RequestId {
        match self {
            IdempotencyKey::Sequence(id) => id.clone(),
            IdempotencyKey::Opaque(text) => RequestId::opaque(text.as_bytes()),
        }
    }

    fn header_value(&self) -> String {
        match self {
            IdempotencyKey::Sequence(id) => format!("{}:{}", id.client, id.sequence),
            IdempotencyKey::Opaque(text) => text.clone(),
        }
    }
}

pub(super) enum Route {
    /// Directly to the actors, as in an application that embeds a node.
    Gateway,
    Http(Request),
    Etcd(EtcdWrite),
}

impl Workload {
    /// Chooses one of the run's APIs that can express a write.
    pub(super) fn choose_route(
        &self,
        operation: &Operation,
        key: Option<&IdempotencyKey>,
    ) -> Route {
        if self.has(Feature::Etcd)
            && key.is_none()
            && self.world.random.one_in(2)
            && let Some(write) = EtcdWrite::new(operation)
        {
            return Route::Etcd(write);
        }
        match (self.has(Feature::Http).then(|| http::writes::request(operation)).flatten(), key) {
            (Some(request), None) => Route::Http(request),
            (Some(request), Some(key)) if http::writes::takes_idempotency_key(operation) => {
                Route::Http(request.header("idempotency-key", key.header_value()))
            }
            _ => Route::Gateway,
        }
    }

    /// Sends a write once.
    pub(super) async fn attempt(
        &self,
        route: &Route,
        node: &str,
        call: &WriteCall,
    ) -> Result<Outcome, RequestError> {
        let newest = self.history.borrow().newest_revision;
        let is_lagging = self.world.state(node).is_some_and(|state| state.revision() < newest);
        self.findings.meets_if(Condition::ThroughLaggingFollower, is_lagging);
        self.findings.meets_if(Condition::ThroughLeader, self.world.is_leader(node));
        match route {
            Route::Gateway => {
                let outcome = client::write(
                    &self.world,
                    node,
                    call.operation.clone(),
                    call.request_id.clone(),
                )
                .await?;
                self.claim(call, &outcome, |expected| {
                    is_same_outcome(expected, &outcome, &|log_ms, wall_ms| {
                        self.deadlines.agree(log_ms, wall_ms)
                    })
                })?;
                Ok(outcome)
            }
            Route::Http(request) if self.world.random.one_in(CANCEL_ONE_IN) => {
                let result =
                    timeout(self.duration_below(20), self.write_by_http(node, request, call)).await;
                self.findings.meets_if(Condition::Cancellation, result.is_err());
                result.map_err(|_| failure(false, "the client disconnected"))?
            }
            Route::Http(request) => self.write_by_http(node, request, call).await,
            Route::Etcd(write) => self.write_by_etcd(node, write, call).await,
        }
    }

    /// Returns the outcome in the model that `fits` a response.
    pub(super) fn claim(
        &self,
        call: &WriteCall,
        response: &impl std::fmt::Debug,
        fits: impl Fn(&Outcome) -> bool,
    ) -> Result<Outcome, RequestError> {
        self.findings.checked(1);
        self.reference.claim(call, fits).map_err(|outcomes| {
            let (response, operation) = (format!("{response:?}"), &call.operation);
            self.violation(format!(
                "got {response:.600}, but the model has {outcomes:?} for {operation:?}"
            ));
            failure(false, "the response is wrong")
        })
    }

    async fn write_by_http(
        &self,
        node: &str,
        request: &Request,
        call: &WriteCall,
    ) -> Result<Outcome, RequestError> {
        let reply = self.request(node, &admin(), request).await;
        let reply = reply.map_err(|error| failure(error == NoResponse::NotSent, "no response"))?;
        if http::writes::has_outcome(&reply) {
            return self.claim(call, &reply, |outcome| {
                http::writes::reports(&reply, &call.operation, outcome, &self.deadlines)
            });
        }
        self.handle_problem(node, request, &reply.json).await;
        Err(failure(reply.json["applied"] == "no", reply.code()))
    }
}

/// Returns the error of a write, which was certainly not applied if it `is_refused`.
pub(super) fn failure(is_refused: bool, reason: impl ToString) -> RequestError {
    let reason = reason.to_string();
    if is_refused {
        RequestError::NotReady { reason }
    } else {
        RequestError::OutcomeUnknown { reason }
    }
}
