//! The pipeline, with a peer that answers when it is told to.

use std::sync::Mutex;

use futures_util::FutureExt;
use openraft::EntryPayload;
use openraft::raft::StreamAppendError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::advance;

use super::*;
use crate::actors::raft::types::{Entry, Vote, raft_log_id};
use crate::types::LogId;

fn at(index: u64) -> RaftLogId {
    raft_log_id(LogId { term: 1, index })
}

/// A request for the entries behind `before`, up to `last`.
fn request(before: u64, last: u64) -> Request {
    let entry = |index| Entry { log_id: at(index), payload: EntryPayload::Blank };
    Request {
        vote: Vote::new_committed(1, 1),
        prev_log_id: Some(at(before)),
        entries: (before + 1..=last).map(entry).collect(),
        leader_commit: None,
    }
}

type Reply = oneshot::Sender<Answer>;

/// A peer that answers when it is told to.
struct Peer {
    requests: mpsc::UnboundedSender<Request>,
    log_end: watch::Sender<u64>,
    hurry_until: watch::Sender<Instant>,
    turns: Arc<Turns>,
    /// What arrived, by the index before it and the number of entries.
    arrived: Arc<Mutex<Vec<(u64, usize)>>>,
    replies: Arc<Mutex<Vec<Option<Reply>>>>,
    answers: BoxStream<'static, Result>,
}

impl Peer {
    fn new() -> Peer {
        let (requests, mut queue) = mpsc::unbounded_channel();
        let (arrived, replies) = <(Arc<Mutex<Vec<_>>>, Arc<Mutex<Vec<Option<Reply>>>>)>::default();
        let noted = (arrived.clone(), replies.clone());
        let send = move |request: Request| {
            let (reply, answer) = oneshot::channel();
            let before = request.prev_log_id.map_or(0, |id| id.index);
            noted.0.lock().unwrap().push((before, request.entries.len()));
            noted.1.lock().unwrap().push(Some(reply));
            async move { answer.await.expect("a peer that lives") }
        };
        let requests_of = stream::poll_fn(move |cx| queue.poll_recv(cx));
        let log_end = watch::Sender::new(0);
        let hurry_until = watch::Sender::new(Instant::now());
        let turns = Arc::<Turns>::default();
        let signals = Signals {
            log_end: log_end.subscribe(),
            hurry_until: hurry_until.subscribe(),
            turns: turns.clone(),
        };
        let answers = run(requests_of, signals, PATIENCE, send);
        Peer { requests, log_end, hurry_until, turns, arrived, replies, answers }
    }

    /// One that has just acknowledged the first entries, and is to be told that they are committed.
    fn waiting_to_be_told(self) -> Peer {
        let mut peer = self;
        peer.ask(request(0, 2));
        assert_eq!(peer.acknowledged(), None);
        peer.answer(0, Success);
        assert_eq!(peer.acknowledged(), Some(2));
        peer.ask(request(2, 2));
        peer
    }

    fn ask(&self, request: Request) {
        let end = request.entries.last().map_or(0, |entry| entry.log_id.index + 1);
        self.log_end
            .send_if_modified(|log_end| std::mem::replace(log_end, end.max(*log_end)) < end);
        self.requests.send(request).unwrap();
    }

    /// Answers the nth request that arrived.
    fn answer(&self, nth: usize, response: AppendEntriesResponse<TypeConfig>) {
        let reply = self.replies.lock().unwrap()[nth].take().expect("one answer to each");
        assert!(reply.send(Ok(response)).is_ok());
    }

    /// What openraft is told now; `None` when nothing.
    fn told(&mut self) -> Option<Option<Result>> {
        self.answers.next().now_or_never()
    }

    fn acknowledged(&mut self) -> Option<u64> {
        match self.told() {
            Some(Some(Ok(Ok(upto)))) => upto.map(|id| id.index),
            None => None,
            other => panic!("told {other:?}"),
        }
    }

    fn arrived(&self) -> Vec<(u64, usize)> {
        self.arrived.lock().unwrap().clone()
    }
}

use AppendEntriesResponse::{Conflict, PartialSuccess, Success};

#[tokio::test(start_paused = true)]
async fn requests_leave_while_others_are_under_way_and_their_answers_keep_their_order() {
    let mut peer = Peer::new();
    (0..3).for_each(|n| peer.ask(request(n, n + 1)));
    assert_eq!(peer.acknowledged(), None);
    assert_eq!(peer.arrived(), [(0, 1), (1, 1), (2, 1)]);
    peer.answer(1, Success);
    assert_eq!(peer.acknowledged(), None, "the first is not answered");
    peer.answer(0, Success);
    assert_eq!([peer.acknowledged(), peer.acknowledged()], [Some(1), Some(2)]);
    assert_eq!(peer.acknowledged(), None);
}

#[tokio::test(start_paused = true)]
async fn one_without_entries_is_not_asked_for_while_others_are_under_way() {
    let mut peer = Peer::new();
    peer.ask(request(0, 2));
    peer.ask(request(2, 2));
    assert_eq!(peer.acknowledged(), None);
    assert_eq!(peer.arrived(), [(0, 2)]);
    peer.answer(0, Success);
    assert_eq!([peer.acknowledged(), peer.acknowledged()], [Some(2), None]);
    assert_eq!(peer.arrived(), [(0, 2)], "entries may come that tell the same");
    advance(PATIENCE).await;
    assert_eq!(peer.acknowledged(), None);
    assert_eq!(peer.arrived(), [(0, 2), (2, 0)]);
    peer.ask(request(2, 3));
    assert_eq!(peer.acknowledged(), None);
    assert_eq!(peer.arrived().last(), Some(&(2, 1)), "entries wait for nothing");
}

#[tokio::test(start_paused = true)]
async fn the_patience_ends_by_itself() {
    let mut peer = Peer::new().waiting_to_be_told();
    let told = tokio::time::timeout(2 * PATIENCE, peer.answers.next());
    assert!(told.await.is_err(), "the peer has not answered");
    assert_eq!(peer.arrived(), [(0, 2), (2, 0)]);
}

#[tokio::test(start_paused = true)]
async fn the_patience_grows_with_the_commands_of_an_entry_up_to_a_bound() {
    for (commands, times) in [(7, 1), (16, 3), (512, 8)] {
        let peer = Peer::new();
        peer.turns.begin(commands);
        let mut peer = peer.waiting_to_be_told();
        for (passed, arrived) in [(times - 1, 1), (1, 2)] {
            advance(passed * PATIENCE).await;
            assert_eq!((peer.acknowledged(), peer.arrived().len()), (None, arrived));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_waits_where_there_are_reads() {
    let mut peer = Peer::new().waiting_to_be_told();
    assert_eq!([peer.acknowledged(), peer.acknowledged()], [None, None]);
    assert_eq!(peer.arrived(), [(0, 2)]);
    peer.hurry_until.send_replace(Instant::now() + PATIENCE / 2);
    assert_eq!(peer.acknowledged(), None);
    assert_eq!(peer.arrived(), [(0, 2), (2, 0)]);
    peer.answer(1, Success);
    assert_eq!(peer.acknowledged(), Some(2));
    peer.ask(request(2, 2));
    assert_eq!(peer.acknowledged(), None);
    assert_eq!(peer.arrived().len(), 3, "the hurry goes on");
    peer.answer(2, Success);
    advance(PATIENCE / 2).await;
    assert_eq!(peer.acknowledged(), Some(2));
    peer.ask(request(2, 2));
    assert_eq!(peer.acknowledged(), None);
    assert_eq!(peer.arrived().len(), 3, "the hurry is over");
}

#[tokio::test(start_paused = true)]
async fn the_answer_to_one_without_entries_stands_for_those_before_it() {
    let mut peer = Peer::new();
    peer.ask(request(0, 2));
    peer.log_end.send_replace(9); // entries that openraft does not know of yet
    peer.ask(request(2, 2));
    assert_eq!(peer.acknowledged(), None);
    assert_eq!(peer.arrived(), [(0, 2), (2, 0)]);
    peer.answer(0, Success);
    assert_eq!(peer.acknowledged(), None, "it would be taken for an answer to both");
    peer.answer(1, Success);
    assert_eq!([peer.acknowledged(), peer.acknowledged()], [Some(2), None]);
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_hangs_holds_a_bounded_number_of_requests() {
    let mut peer = Peer::new();
    (0..2 * REQUESTS as u64).for_each(|n| peer.ask(request(n, n + 1)));
    assert_eq!(peer.acknowledged(), None);
    assert_eq!(peer.arrived().len(), REQUESTS);
    peer.answer(0, Success);
    assert_eq!([peer.acknowledged(), peer.acknowledged()], [Some(1), None]);
    assert_eq!(peer.arrived().len(), REQUESTS + 1);
}

#[tokio::test(start_paused = true)]
async fn the_first_answer_that_is_no_plain_success_is_the_last() {
    let conflict = |told: &Option<Option<Result>>| match told {
        Some(Some(Ok(Err(StreamAppendError::Conflict(at))))) => Some(at.index),
        _ => None,
    };
    for response in [Conflict, PartialSuccess(Some(at(5)))] {
        let mut peer = Peer::new();
        peer.ask(request(4, 6));
        peer.ask(request(6, 7));
        assert_eq!(peer.acknowledged(), None);
        let is_conflict = matches!(response, Conflict);
        peer.answer(0, response);
        let told = peer.told();
        match is_conflict {
            true => assert_eq!(conflict(&told), Some(4), "{told:?}"),
            false => assert!(matches!(told, Some(Some(Ok(Ok(Some(id))))) if id.index == 5)),
        }
        assert!(matches!(peer.told(), Some(None)), "the stream has ended");
    }
}
