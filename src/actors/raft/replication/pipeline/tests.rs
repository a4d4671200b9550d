//! Tests of the append pipeline against a scripted peer.

use std::sync::Mutex;

use futures_util::FutureExt;
use openraft::EntryPayload;
use openraft::raft::AppendError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::advance;

use super::*;
use crate::actors::raft::types::{Entry, RaftLogId, Vote, raft_log_id};
use crate::types::LogId;

fn at(index: u64) -> RaftLogId {
    raft_log_id(LogId { term: 1, index })
}

/// Returns a request with the entries after `before`, up to and including `last`.
fn request(before: u64, last: u64) -> Request {
    let entry = |index| Entry { log_id: at(index), payload: EntryPayload::Blank };
    Request {
        vote: Vote::new_committed(1, 1),
        prev_log_id: Some(at(before)),
        entries: (before + 1..=last).map(entry).collect(),
        leader_commit: None,
    }
}

type Reply = oneshot::Sender<Result>;

/// A peer whose responses the test controls.
struct Peer {
    requests: mpsc::UnboundedSender<Request>,
    log_end: watch::Sender<u64>,
    hurry_until: watch::Sender<Instant>,
    sequence: Arc<BatchSequence>,
    /// The previous index and the entry count of each request received.
    arrived: Arc<Mutex<Vec<(u64, usize)>>>,
    replies: Arc<Mutex<Vec<Option<Reply>>>>,
    results: BoxStream<'static, Result>,
}

impl Peer {
    fn new() -> Peer {
        let (requests, mut queue) = mpsc::unbounded_channel();
        let (arrived, replies) = <(Arc<Mutex<Vec<_>>>, Arc<Mutex<Vec<Option<Reply>>>>)>::default();
        let recorded = (arrived.clone(), replies.clone());
        let send = move |request: Request| {
            let (reply, receiver) = oneshot::channel();
            let before = request.prev_log_id.map_or(0, |id| id.index);
            recorded.0.lock().unwrap().push((before, request.entries.len()));
            recorded.1.lock().unwrap().push(Some(reply));
            async move { receiver.await.expect("the peer is alive") }
        };
        let request_stream = stream::poll_fn(move |cx| queue.poll_recv(cx));
        let log_end = watch::Sender::new(0);
        let hurry_until = watch::Sender::new(Instant::now());
        let sequence = Arc::<BatchSequence>::default();
        let signals = Signals {
            log_end: log_end.subscribe(),
            hurry_until: hurry_until.subscribe(),
            turns: sequence.clone(),
        };
        let results = run(request_stream, signals, EMPTY_REQUEST_DELAY, send);
        Peer { requests, log_end, hurry_until, sequence, arrived, replies, results }
    }

    /// Has the peer acknowledge the first entries, and queues the empty request that carries their commit index.
    fn with_pending_commit_index(self) -> Peer {
        let mut peer = self;
        peer.enqueue(request(0, 2));
        assert_eq!(peer.acknowledged(), None);
        peer.accept(0);
        assert_eq!(peer.acknowledged(), Some(2));
        peer.enqueue(request(2, 2));
        peer
    }

    fn enqueue(&self, request: Request) {
        let end = request.entries.last().map_or(0, |entry| entry.log_id.index + 1);
        self.log_end
            .send_if_modified(|log_end| std::mem::replace(log_end, end.max(*log_end)) < end);
        self.requests.send(request).unwrap();
    }

    fn accept(&self, nth: usize) {
        let (before, count) = self.arrived()[nth];
        self.respond(nth, Ok(Some(at(before + count as u64))));
    }

    /// Responds to the `nth` request received.
    fn respond(&self, nth: usize, response: AppendResult<TypeConfig>) {
        let reply = self.replies.lock().unwrap()[nth].take().unwrap();
        assert!(reply.send(Ok(response)).is_ok());
    }

    /// Polls the result stream once. Returns `None` if it is pending.
    fn poll_result(&mut self) -> Option<Option<Result>> {
        self.results.next().now_or_never()
    }

    fn acknowledged(&mut self) -> Option<u64> {
        match self.poll_result() {
            Some(Some(Ok(Ok(upto)))) => upto.map(|id| id.index),
            None => None,
            other => panic!("unexpected result {other:?}"),
        }
    }

    fn arrived(&self) -> Vec<(u64, usize)> {
        self.arrived.lock().unwrap().clone()
    }
}

#[tokio::test(start_paused = true)]
async fn requests_are_pipelined_and_responses_stay_in_order() {
    let mut peer = Peer::new();
    (0..3).for_each(|n| peer.enqueue(request(n, n + 1)));
    assert_eq!(peer.acknowledged(), None);
    assert_eq!(peer.arrived(), [(0, 1), (1, 1), (2, 1)]);
    peer.accept(1);
    assert_eq!(peer.acknowledged(), None, "the first request has no response yet");
    peer.accept(0);
    assert_eq!([peer.acknowledged(), peer.acknowledged()], [Some(1), Some(2)]);
    assert_eq!(peer.acknowledged(), None);
}

#[tokio::test(start_paused = true)]
async fn empty_request_waits_while_others_are_in_flight() {
    let mut peer = Peer::new();
    peer.enqueue(request(0, 2));
    peer.enqueue(request(2, 2));
    assert_eq!(peer.acknowledged(), None);
    assert_eq!(peer.arrived(), [(0, 2)]);
    peer.accept(0);
    assert_eq!([peer.acknowledged(), peer.acknowledged()], [Some(2), None]);
    assert_eq!(peer.arrived(), [(0, 2)], "new entries may still carry the commit index");
    advance(EMPTY_REQUEST_DELAY).await;
    assert_eq!(peer.acknowledged(), None);
    assert_eq!(peer.arrived(), [(0, 2), (2, 0)]);
    peer.enqueue(request(2, 3));
    assert_eq!(peer.acknowledged(), None);
    assert_eq!(peer.arrived().last(), Some(&(2, 1)), "entries are never delayed");
}

#[tokio::test(start_paused = true)]
async fn empty_request_is_sent_after_the_delay() {
    let mut peer = Peer::new().with_pending_commit_index();
    let result = tokio::time::timeout(2 * EMPTY_REQUEST_DELAY, peer.results.next());
    assert!(result.await.is_err(), "the peer has not responded");
    assert_eq!(peer.arrived(), [(0, 2), (2, 0)]);
}

#[tokio::test(start_paused = true)]
async fn delay_grows_with_entry_size_up_to_a_limit() {
    for (commands, delay_steps) in [(7, 1), (16, 3), (512, 8)] {
        let peer = Peer::new();
        peer.sequence.begin(commands);
        let mut peer = peer.with_pending_commit_index();
        for (elapsed_steps, expected_requests) in [(delay_steps - 1, 1), (1, 2)] {
            advance(elapsed_steps * EMPTY_REQUEST_DELAY).await;
            assert_eq!((peer.acknowledged(), peer.arrived().len()), (None, expected_requests));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn reads_disable_the_delay() {
    let mut peer = Peer::new().with_pending_commit_index();
    assert_eq!([peer.acknowledged(), peer.acknowledged()], [None, None]);
    assert_eq!(peer.arrived(), [(0, 2)]);
    peer.hurry_until.send_replace(Instant::now() + EMPTY_REQUEST_DELAY / 2);
    assert_eq!(peer.acknowledged(), None);
    assert_eq!(peer.arrived(), [(0, 2), (2, 0)]);
    peer.accept(1);
    assert_eq!(peer.acknowledged(), Some(2));
    peer.enqueue(request(2, 2));
    assert_eq!(peer.acknowledged(), None);
    assert_eq!(peer.arrived().len(), 3, "the delay is still disabled");
    peer.accept(2);
    advance(EMPTY_REQUEST_DELAY / 2).await;
    assert_eq!(peer.acknowledged(), Some(2));
    peer.enqueue(request(2, 2));
    assert_eq!(peer.acknowledged(), None);
    assert_eq!(peer.arrived().len(), 3, "the delay applies again");
}

#[tokio::test(start_paused = true)]
async fn requests_to_a_hung_peer_are_bounded() {
    let mut peer = Peer::new();
    (0..2 * MAX_IN_FLIGHT_REQUESTS as u64).for_each(|n| peer.enqueue(request(n, n + 1)));
    assert_eq!(peer.acknowledged(), None);
    assert_eq!(peer.arrived().len(), MAX_IN_FLIGHT_REQUESTS);
    peer.accept(0);
    assert_eq!([peer.acknowledged(), peer.acknowledged()], [Some(1), None]);
    assert_eq!(peer.arrived().len(), MAX_IN_FLIGHT_REQUESTS + 1);
}

#[tokio::test(start_paused = true)]
async fn stream_ends_at_the_first_conflict() {
    let mut peer = Peer::new();
    peer.enqueue(request(4, 6));
    peer.enqueue(request(6, 7));
    assert_eq!(peer.acknowledged(), None);
    let conflict = Err(AppendError::Conflict { log_id: at(4), hint: None });
    peer.respond(0, conflict.clone());
    assert_eq!(peer.poll_result(), Some(Some(Ok(conflict))));
    assert_eq!(peer.poll_result(), Some(None), "the stream has ended");
}
