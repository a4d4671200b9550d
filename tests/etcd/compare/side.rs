//! One of the two compared servers. It receives requests sequentially while a watch records its changes.

use conuredb::etcd::proto::WatchResponse;

use super::differences;
use super::events::Events;
use super::request::{Reply, Request};
use crate::etcd::client::{Client, get, revision};

pub struct Side {
    client: Client,
    events: Option<Events>,
}

/// The results of one server for a round of requests.
pub struct RoundResult {
    pub replies: Vec<Reply>,
    /// All changes up to the last reply.
    pub events: WatchResponse,
    /// The server's current revision.
    pub revision: i64,
}

impl Side {
    pub async fn new(address: &str, is_watched: bool) -> Side {
        let mut client = Client::connect(address).await;
        let events = match is_watched {
            true => Some(Events::start_at(0, &mut client).await),
            false => None,
        };
        Side { client, events }
    }

    pub async fn run_round(&mut self, requests: &[Request]) -> RoundResult {
        let mut replies = Vec::with_capacity(requests.len());
        for request in requests {
            let mut reply = request.clone().send(&mut self.client).await;
            differences::normalize(request, &mut reply);
            replies.push(reply);
        }
        let revision = revision(&self.client.range(get("any")).await.header);
        let events = match &mut self.events {
            Some(events) => events.collect_up_to(revision).await,
            None => WatchResponse::default(),
        };
        RoundResult { replies, events, revision }
    }
}
