//! `GET /cluster/top`: the users, clients, prefixes or keys that cause the most load.
//!
//! It works like a profiler: each member counts its requests only while a sample is being taken, and keeps nothing afterwards.
//!
//! ```text
//! sampler.rs  the requests in flight, and the samples that this node is taking
//! names.rs    the names under which a request counts
//! totals.rs   the totals by name, in bounded memory
//! ```

mod names;
mod sampler;
mod totals;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

pub(crate) use self::sampler::StreamLoad;
pub(super) use self::sampler::{OpenRequest, Registration, Sampler};
use self::totals::Totals;
use super::trace::RequestContext;
use super::{Frontend, node, trace};
use crate::api::top::{Grouping, MissingMember, Top, TopEntry};
use crate::text;
use conure_node::actors::messages::RequestError;
use conure_node::actors::messages::relay::NodeRequest;
use conure_node::actors::messages::replica::GetReplicas;

/// The number of entries that a member reports for each measure. It exceeds [`LISTED_ENTRIES`], because an entry may lead
/// in the cluster without leading on any member.
const REPORTED_ENTRIES: usize = 200;
const LISTED_ENTRIES: usize = 20;

/// The parameters of a request.
#[derive(Clone, Copy)]
pub(crate) struct Query {
    pub by: Grouping,
    pub duration: Duration,
}

impl Query {
    /// Parses the parameters that `lookup` finds. Fails with the name of a parameter and its problem.
    pub(crate) fn parse(
        lookup: impl Fn(&str) -> Option<String>,
    ) -> Result<Query, (&'static str, String)> {
        let by = lookup("by").map_or(Some(Grouping::default()), |it| Grouping::from_name(&it));
        let by = by.ok_or(("by", format!("must be one of {}", Grouping::NAMES.join(", "))))?;
        let (min, max) = (Top::MIN_DURATION, Top::MAX_DURATION);
        let duration = lookup("duration")
            .map_or(Some(Top::DEFAULT_DURATION), |it| text::duration(&it).ok())
            .filter(|duration| (min..=max).contains(duration))
            .ok_or(("duration", format!("must be a duration from {min:?} to {max:?}")))?;
        Ok(Query { by, duration })
    }
}

/// The kinds of streams.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StreamKind {
    /// Sends data as fast as the client reads it, as a backup does. Its time is load.
    Transfer,
    /// Mostly waits, as a watch does. Only its messages are load.
    Subscription,
}

/// Begins to count the stream with which a request is answered.
pub(crate) fn count_stream(
    context: Arc<RequestContext>,
    kind: StreamKind,
    state: &Frontend,
) -> StreamLoad {
    let busy_since = (kind == StreamKind::Transfer).then(Instant::now);
    let user = context.user().map(|user| state.metrics.users.with(user, Arc::clone));
    state.sampler.register_stream(OpenRequest { context, busy_since, names_key: true }, user)
}

/// Samples the requests of all members at the same time, and adds them up.
pub(crate) async fn of_cluster(query: Query, state: &Frontend) -> Top {
    let own = &state.options.node_name;
    let (mut top, mut totals) = (Top::default(), Totals::default());
    let mut names = member_names(state).await;
    if names.is_empty() {
        let reason = format!("{own} does not know the members of its cluster");
        top.missing.push(MissingMember::new("*".to_owned(), reason));
    }
    names.retain(|name| name != own);
    names.insert(0, own.clone());
    let samples = join_all(names.iter().map(|name| of_member(name, query, state)));
    let samples = trace::time_sampling(samples).await;
    (top.by, top.duration_ms) = (query.by, query.duration.as_millis() as u64);
    for (name, sample) in names.into_iter().zip(samples) {
        match sample {
            Ok(entries) => {
                entries.iter().for_each(|entry| totals.add(&entry.name, entry));
                top.included.push(name);
            }
            Err(reason) => top.missing.push(MissingMember::new(name, reason)),
        }
    }
    if query.by == Grouping::Prefix {
        totals.remove_redundant_folders();
    }
    top.entries = totals.leaders(LISTED_ENTRIES);
    top
}

/// Samples the requests of this node.
pub(crate) async fn of_node(query: Query, state: &Frontend) -> Result<Vec<TopEntry>, RequestError> {
    let sample = state.sampler.start(query.by)?;
    tokio::time::sleep(query.duration.min(Top::MAX_DURATION)).await;
    Ok(sample.finish().leaders(REPORTED_ENTRIES))
}

async fn of_member(name: &str, query: Query, state: &Frontend) -> Result<Vec<TopEntry>, String> {
    if name == state.options.node_name {
        return of_node(query, state).await.map_err(|error| error.to_string());
    }
    let request = NodeRequest::Top { by: query.by, duration: query.duration };
    let document =
        state.gateway.relay.send(name, request).await.map_err(|error| error.to_string())?;
    serde_json::from_str(&document).map_err(|error| format!("its sample is invalid: {error}"))
}

/// Returns the names of the members, or none if this node does not know them.
async fn member_names(state: &Frontend) -> Vec<String> {
    match &state.gateway.replica {
        Some(replicas) => {
            let members = node::query_local(&replicas.members, GetReplicas).await;
            members.into_iter().flatten().map(|member| member.name).collect()
        }
        None => {
            let members = node::members(state).await.into_iter().flat_map(|it| it.members);
            members.map(|member| member.name).collect()
        }
    }
}
