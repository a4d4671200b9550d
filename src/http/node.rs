//! The consistency options of a request, and reads and writes through the gateway.

use actix_web::HttpRequest;

use super::admission::{MemoryHold, Permit};
use super::error::Problem;
use super::protocol::target::Params;
use super::{State, access_control};
use crate::frontend::node;
pub(crate) use crate::frontend::node::*;
use crate::frontend::refusal::Refusal;
use crate::types::{Operation, Outcome, RequestId};
use conure_node::actors::messages::{Consistency, Read, ReadView};

/// Builds a read request from the parameters `consistency`, `stale`, `max_stale` and `redirect`.
pub(crate) fn read_request(params: &Params, state: &State) -> Result<Read, Problem> {
    let consistency = consistency(params, state.options.lease_reads)?;
    let forward = state.should_forward(params.flag("redirect")?);
    Ok(Read { consistency, timeout: state.options.barrier_timeout, forward })
}

fn consistency(params: &Params, lease_reads: bool) -> Result<Consistency, Problem> {
    let (stale, max_stale) = (params.flag("stale")?, params.duration("max_stale")?);
    let invalid = |detail| Err(Problem::parameter("consistency", detail));
    match params.bytes("consistency").as_deref() {
        Some(_) if stale => invalid("cannot be combined with stale; remove one of them"),
        Some(b"lease") if !lease_reads => invalid(
            "lease reads are disabled on this node; enable them by setting raft.lease_clock_drift, the \
             maximum clock drift between nodes",
        ),
        Some(b"lease" | b"linearizable") | None if !stale && max_stale.is_some() => {
            Err(Problem::parameter("max_stale", "applies only to stale reads; add stale=true"))
        }
        Some(b"lease") => Ok(Consistency::Lease),
        Some(b"linearizable") => Ok(Consistency::Linearizable),
        Some(_) => invalid("must be linearizable or lease"),
        None if stale => Ok(Consistency::Stale { max_stale }),
        None => Ok(Consistency::Linearizable),
    }
}

/// Proposes a write, and waits for its outcome up to the configured write timeout.
pub(crate) async fn write(
    state: &State,
    operation: Operation,
    request_id: Option<RequestId>,
    forward: bool,
    hold: MemoryHold,
    request: &HttpRequest,
) -> Result<Outcome, Problem> {
    let terms = WriteTerms::with_short_queue(state, forward);
    match node::write(state, operation, request_id, terms, hold).await {
        Ok((outcome, _)) => Ok(outcome),
        Err(Refusal::Node(error)) => Err(Problem::from_node(error, request)),
        Err(refusal) => Err(refusal.into()),
    }
}

/// Returns a view of the keys that the caller may read, and a read permit to hold until the response is built.
pub(crate) async fn read(
    query: Read,
    request: &HttpRequest,
    state: &State,
) -> Result<(ReadView, Permit), Problem> {
    let (read, permit) = read_unrestricted(query, request, state).await?;
    Ok((access_control::restrict_view(state, read), permit))
}

/// Returns a view of all keys, regardless of the caller. [`access_control::restrict_view`] restricts it to those that
/// the caller may read.
pub(crate) async fn read_unrestricted(
    query: Read,
    request: &HttpRequest,
    state: &State,
) -> Result<(ReadView, Permit), Problem> {
    let permit = state.admission.read()?;
    let read = node::read_unrestricted(query, permit, state).await;
    read.map_err(|error| Problem::from_node(error, request))
}

#[cfg(test)]
mod tests {
    use super::super::contract::parameters::BACKUP;
    use super::*;

    #[test]
    fn consistency_rejects_conflicts_and_disabled_lease_reads() {
        let parse = |query, lease_reads| {
            let params = Params::parse(Some(query), &[BACKUP]);
            consistency(&params.expect("the parameters are valid"), lease_reads).ok()
        };
        assert_eq!(parse("", true), Some(Consistency::Linearizable));
        assert_eq!(parse("consistency=linearizable", false), Some(Consistency::Linearizable));
        assert_eq!(parse("consistency=lease", true), Some(Consistency::Lease));
        assert_eq!(parse("consistency=lease", false), None);
        assert_eq!(parse("stale", true), Some(Consistency::Stale { max_stale: None }));
        let invalid = [
            "consistency",
            "consistency=Lease",
            "consistency=stale",
            "consistency=lease&stale",
            "consistency=lease&max_stale=1s",
            "max_stale=1s",
        ];
        for query in invalid {
            assert_eq!(parse(query, true), None, "{query}");
        }
    }
}
