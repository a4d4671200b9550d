//! A watch of all keys, which collects a server's events so that they can be compared.

use std::time::Duration;

use conuredb::etcd::proto::*;
use tokio::time::timeout;

use super::differences;
use crate::etcd::client::{BidiStream, Client, get, revision};

/// The maximum delay between a change and the delivery of its event.
const EVENT_TIMEOUT: Duration = Duration::from_secs(20);

pub struct Events {
    watch: BidiStream<WatchRequest, WatchResponse>,
    /// The last revision delivered. Every revision has at least one event.
    delivered_revision: i64,
}

impl Events {
    /// Starts a watch at `start_revision`, or with the next change if that is 0.
    pub async fn start_at(start_revision: i64, client: &mut Client) -> Events {
        let create_request = Some(WatchCreateRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            start_revision,
            prev_kv: true,
            ..WatchCreateRequest::default()
        });
        let create = WatchRequest { create_request, ..WatchRequest::default() };
        let watch = client.open_stream("/etcdserverpb.Watch/Watch", create).await;
        let mut watch: BidiStream<_, WatchResponse> = watch.unwrap();
        let created = watch.next().await;
        assert!(created.created && !created.canceled, "{created:?}");
        let delivered_revision =
            if start_revision == 0 { revision(&created.header) } else { start_revision - 1 };
        Events { watch, delivered_revision }
    }

    /// Collects the events up to `revision` into one response. Returns early if the watch is canceled or times out.
    pub async fn collect_up_to(&mut self, revision: i64) -> WatchResponse {
        let mut merged = WatchResponse::default();
        while self.delivered_revision < revision
            && !merged.canceled
            && let Ok(next) = timeout(EVENT_TIMEOUT, self.watch.next()).await
        {
            let events = [merged.events, next.events].concat();
            let last = events.last().and_then(|event| event.kv.as_ref());
            self.delivered_revision = last.map_or(self.delivered_revision, |kv| kv.mod_revision);
            merged = WatchResponse { header: None, events, ..next };
        }
        differences::clear_repeated_previous(&mut merged.events);
        merged
    }
}

/// Returns the history from `start_revision` on, as delivered by a watch.
pub async fn history(start_revision: i64, client: &mut Client) -> WatchResponse {
    let current_revision = revision(&client.range(get("any")).await.header);
    Events::start_at(start_revision, client).await.collect_up_to(current_revision).await
}
