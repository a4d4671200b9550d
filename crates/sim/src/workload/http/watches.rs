//! A watch through the HTTP API that moves between nodes, and resumes with `Last-Event-ID` as a browser does.
//!
//! The events between two IDs must be exactly the model's changes. With `initial=true`, the keys before `synced` must be
//! its state.

use conure_storage::storage::kv::Change;
use conuredb::types::Revision;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::features::Choose;
use crate::group::Observer;
use crate::http::{Event, Position, Request, expected};
use crate::workload::{Workload, admin};

const MAX_CONNECTION_MS: usize = 2_000;

struct Watch {
    prefix: &'static str,
    is_initial: bool,
    /// The header `Accept`, which selects the form of the IDs.
    media_type: &'static str,
    /// The position up to which all events have arrived.
    position: Option<Position>,
}

impl Workload {
    pub(super) async fn run_http_watch(&self) {
        let is_initial = self.world.random.one_in(2);
        let media_type = self.world.random.pick(&["text/event-stream", "*/*"]);
        let mut watch =
            Watch { prefix: self.random_busy_prefix(), is_initial, media_type, position: None };
        while !self.is_stopped() {
            let (node, lifetime) = (self.random_node(), self.duration_below(MAX_CONNECTION_MS));
            if let Ok(Err(message)) = timeout(lifetime, self.follow(&node, &mut watch)).await {
                let Watch { prefix, position, .. } = watch;
                return self.violation(format!(
                    "a watch of {prefix} at {node}, after {position:?}: {message}"
                ));
            }
            self.pause(4).await;
        }
    }

    /// Runs one connection.
    async fn follow(&self, node: &str, watch: &mut Watch) -> Result<(), String> {
        let mut request = Request::get(format!(
            "/watch?prefix={}&prev&initial={}",
            watch.prefix, watch.is_initial
        ))
        .header("accept", watch.media_type);
        if let Some(position) = &watch.position {
            request = request.header("last-event-id", &position.text);
        }
        let Ok(mut response) = request.open(&self.world, node, &admin()).await else {
            return Ok(());
        };
        let mut pending = Vec::new();
        let problem = loop {
            if response.status != 200 {
                break response.read().await.ok().map(|reply| reply.json);
            }
            let Some(Event { name, mut data, id }) = response.next_event().await else {
                break None;
            };
            match &*name {
                "error" => break Some(data),
                "reset" => watch.position = None,
                "" | "synced" => {}
                _ => {
                    data["event"] = name.into();
                    pending.push(data);
                }
            }
            if let Some(id) = id.filter(|id| id.revision > 0 || !watch.is_initial) {
                self.findings.checked(pending.len() as u64);
                expected::check(
                    &std::mem::take(&mut pending).into(),
                    &self.events_until(id.revision, watch)?,
                    &self.deadlines,
                )?;
                watch.position = Some(id);
            }
        };
        if let Some(problem) = problem {
            watch.position.take_if(|_| problem["code"] == "revision_trimmed");
            self.handle_problem(node, &request, &problem).await;
        }
        Ok(())
    }

    fn events_until(&self, id: Revision, watch: &Watch) -> Result<Value, String> {
        let state = self.reference.state_at(id)?;
        let position = match watch.position.as_ref().map(|it| it.revision) {
            None if watch.is_initial => return Ok(expected::items(&state, watch.prefix)),
            None => id,
            Some(position) if position > id => return Err(format!("the ID fell to {id}")),
            Some(position) => position,
        };
        let changes = self.reference.changes();
        let after = &changes[changes.partition_point(|change| change.revision <= position)..];
        let due = after.iter().take_while(|change| change.revision <= id);
        Ok(due
            .filter(|it| it.key.as_bytes().starts_with(watch.prefix.as_bytes()))
            .map(event)
            .collect())
    }
}

fn event(Change { revision, key, kind, record, previous, authorship }: &Change) -> Value {
    let mut event = match record {
        Some(record) => expected::item(key.as_bytes(), record, false),
        None => {
            json!({"key": key.to_string(), "mod_revision": revision, "time_ms": authorship.time_ms, "user": authorship.user})
        }
    };
    event["event"] = expected::kind_name(*kind).into();
    event["previous"] = previous.as_ref().map(|record| expected::record(record, false)).into();
    event
}
