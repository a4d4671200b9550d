//! Watch clients, each of which follows a key range across node failures.
//!
//! A watcher connects to a random node, resumes from its position, and receives events until the node dies, the watch
//! ends or the connection is cut. Sometimes it reads slowly. On disconnection it discards the events of an incomplete
//! revision, like a client that resumes after the last complete one. Across all its connections, it must receive the
//! history of its range without gaps, duplicates or reordering. [`Watchers::verify`] checks this at the end; the order
//! within a connection is checked as events arrive.
//!
//! If nodes trim their history, a watcher may resume at a revision that is gone. It then gets an error and starts over.
//! The events before and after are checked as two separate, complete histories.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use futures_util::StreamExt;
use tokio::time::{Instant, sleep, timeout};

use super::client;
use super::report::Findings;
use super::timeline::{KeyChange, Timeline};
use super::workload::WorkloadOptions;
use super::world::World;
use conure_node::actors::messages::{Batch, RequestError, Watch};
use conuredb::types::{KeyRange, Revision};

/// The interval at which a watcher checks that its node is still running.
const POLL_INTERVAL: Duration = Duration::from_millis(40);

/// The interval of progress notifications on an idle watch.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(300);

/// The maximum lifetime of a connection, after which the client closes it.
const MAX_CONNECTION_MS: u64 = 4_000;

/// The longest time for which a watcher stops reading, and the odds that it does so.
const MAX_STALL_MS: u64 = 500;
const STALL_ONE_IN: u64 = 40;

/// Pause before a watcher that was refused tries another node.
const RETRY_MS: u64 = 200;

/// All watchers of a run.
#[derive(Clone)]
pub struct Watchers {
    world: World,
    findings: Findings,
    nodes: Rc<RefCell<Vec<String>>>,
    watchers: Rc<RefCell<Vec<Watcher>>>,
    is_stopped: Rc<RefCell<bool>>,
    /// Whether nodes may have trimmed the revision from which a watcher resumes.
    trims_history: bool,
}

/// The state of one watcher.
struct Watcher {
    name: String,
    range: KeyRange,
    wants_previous: bool,
    /// The earlier event sequences. The watcher starts a new sequence whenever the revision at which it would resume
    /// has been trimmed.
    earlier: Vec<Received>,
    current: Received,
}

/// A gapless sequence of received events.
#[derive(Default)]
struct Received {
    /// The first revision to be delivered, known after the first connection.
    first: Option<Revision>,
    /// The revision up to which all events have been received.
    through: Revision,
    changes: Vec<KeyChange>,
}

/// The condition for closing a connection.
#[derive(Clone, Copy)]
enum CloseCondition {
    /// At this time, or when the run is stopped.
    Time(Instant),
    /// When all events up to this revision have arrived, or at this deadline.
    Reached(Revision, Instant),
}

impl Watchers {
    /// Creates the watchers. Each watches all keys, one group, or the write-once keys.
    pub fn new(
        world: &World,
        findings: &Findings,
        options: WorkloadOptions,
        nodes: Rc<RefCell<Vec<String>>>,
    ) -> Watchers {
        let watcher = |number| {
            let prefix = match world.random.below(3) {
                0 => String::new(),
                1 => "once/".to_string(),
                _ => format!("g{}/", world.random.below(options.groups as u64)),
            };
            Watcher {
                name: format!("w{number} of {prefix:?}"),
                range: KeyRange::prefix(prefix),
                wants_previous: world.random.below(2) == 0,
                earlier: Vec::new(),
                current: Received::default(),
            }
        };
        let watchers = Rc::new(RefCell::new((0..options.watchers).map(watcher).collect()));
        let (world, findings, trims_history) =
            (world.clone(), findings.clone(), options.trims_history);
        Watchers { world, findings, nodes, watchers, is_stopped: Rc::default(), trims_history }
    }

    pub fn stop(&self) {
        *self.is_stopped.borrow_mut() = true;
    }

    /// Runs all watchers until [`Watchers::stop`].
    pub async fn run(&self) {
        self.for_each(async |watcher| {
            while !*self.is_stopped.borrow() {
                let duration =
                    Duration::from_millis(1 + self.world.random.below(MAX_CONNECTION_MS));
                self.connect(watcher, CloseCondition::Time(Instant::now() + duration)).await;
            }
        })
        .await;
    }

    /// Requires all watchers to reach `revision` within `time_limit` on a healthy cluster.
    pub async fn catch_up(&self, revision: Revision, time_limit: Duration) {
        let deadline = Instant::now() + time_limit;
        self.for_each(async |watcher| {
            while watcher.current.through < revision && Instant::now() < deadline {
                self.connect(watcher, CloseCondition::Reached(revision, deadline)).await;
            }
            if watcher.current.through < revision {
                let (name, through) = (&watcher.name, watcher.current.through);
                let message = format!(
                    "{name} reached only revision {through} of {revision} within {time_limit:?}"
                );
                self.findings.violation(&self.world, message);
            }
        })
        .await;
    }

    async fn for_each(&self, action: impl AsyncFn(&mut Watcher)) {
        let mut watchers = std::mem::take(&mut *self.watchers.borrow_mut());
        futures_util::future::join_all(watchers.iter_mut().map(|watcher| action(watcher))).await;
        *self.watchers.borrow_mut() = watchers;
    }

    fn any_node(&self) -> String {
        let nodes = self.nodes.borrow();
        nodes[self.world.random.below(nodes.len() as u64) as usize].clone()
    }

    fn violation(&self, watcher: &Watcher, node: &str, message: impl std::fmt::Display) {
        self.findings.violation(&self.world, format!("{} at {node}: {message}", watcher.name));
    }

    /// Runs one connection, from the watch request until it closes.
    async fn connect(&self, watcher: &mut Watcher, until: CloseCondition) {
        let node = self.any_node();
        let start_count = self.world.start_count(&node);
        let request = Watch {
            range: watcher.range.clone(),
            from: watcher.current.first.map(|_| watcher.current.through + 1),
            previous: watcher.wants_previous,
            progress_every: Some(PROGRESS_INTERVAL),
        };
        let watching = match client::watch(&self.world, &node, request).await {
            Ok(watching) => watching,
            Err(error) => {
                self.handle_error(watcher, &node, start_count, &error);
                sleep(Duration::from_millis(1 + self.world.random.below(RETRY_MS))).await;
                return;
            }
        };
        match watcher.current.first {
            Some(_) if watching.next != watcher.current.through + 1 => {
                self.violation(
                    watcher,
                    &node,
                    format!("the watch resumed at the wrong revision {}", watching.next),
                );
            }
            Some(_) => {}
            None => {
                let (first, through) = (Some(watching.next), watching.next - 1);
                watcher.current = Received { first, through, changes: Vec::new() };
            }
        }
        let (name, next) = (&watcher.name, watching.next);
        self.world.trace(format_args!("{name} watches {node} from revision {next}"));
        let mut feed = watching.feed;
        while !self.should_close(watcher, until) && self.world.start_count(&node) == start_count {
            match timeout(POLL_INTERVAL, feed.next()).await {
                Err(_) => {}
                Ok(Some(Ok(batch))) => self.receive_batch(watcher, &node, &batch),
                Ok(Some(Err(error))) => {
                    self.handle_error(watcher, &node, start_count, &error);
                    sleep(POLL_INTERVAL).await;
                    break;
                }
                Ok(None) => {
                    self.violation(watcher, &node, "the watch ended without an error");
                    break;
                }
            }
            if !self.world.is_running(&node) || self.world.fatal_error(&node).is_some() {
                break;
            }
            if self.world.random.below(STALL_ONE_IN) == 0 {
                sleep(Duration::from_millis(self.world.random.below(MAX_STALL_MS))).await;
            }
        }
        let through = watcher.discard_incomplete_revision();
        self.world.trace(format_args!(
            "{} disconnects from {node} after revision {through}",
            watcher.name
        ));
    }

    fn should_close(&self, watcher: &Watcher, until: CloseCondition) -> bool {
        match until {
            CloseCondition::Time(at) => Instant::now() >= at || *self.is_stopped.borrow(),
            CloseCondition::Reached(revision, at) => {
                watcher.current.through >= revision || Instant::now() >= at
            }
        }
    }

    fn handle_error(
        &self,
        watcher: &mut Watcher,
        node: &str,
        start_count: u64,
        error: &RequestError,
    ) {
        self.world.trace(format_args!("{} at {node}: {error}", watcher.name));
        match error {
            RequestError::Storage { .. } => self.findings.record_storage_error(node, start_count),
            RequestError::RevisionTrimmed { oldest, .. }
                if self.trims_history && *oldest > watcher.current.through + 1 =>
            {
                watcher.discard_incomplete_revision();
                let earlier = std::mem::take(&mut watcher.current);
                watcher.earlier.push(earlier);
            }
            RequestError::RevisionTrimmed { .. } | RequestError::SlowWatcher => {
                self.violation(watcher, node, error);
            }
            _ => {}
        }
    }

    /// Records a batch, and checks that it follows the previous one and that its events are in order.
    fn receive_batch(&self, watcher: &mut Watcher, node: &str, batch: &Batch) {
        if batch.through < watcher.current.through {
            self.violation(
                watcher,
                node,
                format!("progress went back to revision {}", batch.through),
            );
        }
        for event in &batch.events {
            let last = watcher.current.changes.last().map_or(0, |change| change.revision);
            if event.revision <= watcher.current.through || event.revision < last {
                let (revision, key) = (event.revision, &event.key);
                let message = format!(
                    "received revision {revision} of {key} out of order, after revision {last}"
                );
                self.violation(watcher, node, message);
            }
            let (record, previous) = (event.record.as_ref(), event.previous.as_ref());
            let previous = previous.filter(|_| watcher.wants_previous);
            match KeyChange::new(event.revision, &event.key, event.kind, record, previous) {
                Ok(change) => watcher.current.changes.push(change),
                Err(message) => self.violation(watcher, node, message),
            }
        }
        watcher.current.through = watcher.current.through.max(batch.through);
    }

    /// Checks that each watcher received exactly the history of its range.
    pub fn verify(&self, timeline: &Timeline) {
        for watcher in self.watchers.borrow().iter() {
            for received in watcher.earlier.iter().chain([&watcher.current]) {
                self.findings.checked(received.changes.len() as u64);
                if let Err(message) = watcher.verify(received, timeline) {
                    self.findings.violation(&self.world, message);
                }
            }
        }
    }
}

impl Watcher {
    /// Discards the events of an incomplete revision, and returns the last complete revision.
    fn discard_incomplete_revision(&mut self) -> Revision {
        let Received { through, changes, .. } = &mut self.current;
        changes.truncate(changes.partition_point(|change| change.revision <= *through));
        *through
    }

    fn verify(&self, received: &Received, timeline: &Timeline) -> Result<(), String> {
        let Some(first) = received.first else { return Ok(()) };
        let history = timeline.changes().iter().filter(|change| {
            let is_in_window = (first..=received.through).contains(&change.revision);
            is_in_window && self.range.contains(change.key.as_bytes())
        });
        let expected = history.cloned().map(|change| match self.wants_previous {
            true => change,
            false => KeyChange { previous: None, ..change },
        });
        let mut changes = received.changes.iter();
        let mut pairs = expected.map(|change| (changes.next(), change));
        if let Some((received, change)) = pairs.find(|(received, change)| *received != Some(change))
        {
            return Err(format!("{} received {received:?} instead of {change:?}", self.name));
        }
        match changes.next() {
            Some(change) => {
                Err(format!("{} received {change:?}, which is not in the history", self.name))
            }
            None => Ok(()),
        }
    }
}
