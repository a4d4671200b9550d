//! What no stream brings: a walk through all keys of a member, for those that this node lacks; and the way back of a node
//! that has missed deletions, which compares all.
//!
//! A walk goes on where it was, at any member, when the one that answered is gone. Only its end moves the vector: midway a
//! node may have neither a version nor the one that replaced it.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::pace::Pieces;
use super::peers::Peer;
use super::talk::Addressee;
use super::wire::{Ask, Told};
use super::{Core, IDLE_TICK};
use crate::eventual::step::{Carried, Knowledge, Step};
use crate::eventual::{Origin, Settled, Standing, Vector};
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::kv::replica::Replica;
use crate::types::Key;

/// What a stream may bring, and has not brought for so long, is fetched by a walk.
const PATIENCE: Duration = Duration::from_secs(2);

/// A node that returns, and finds for so long nobody who does not, goes on with what it has.
const GIVE_UP_AFTER: Duration = Duration::from_secs(30);

/// A walk that brought fewer versions than this was hardly worth it: the next one waits for 20 times as long as it took.
const WORTH_IT: usize = 1_000;

/// Keys that are compared in one entry of the log, of this node and of the other.
const COMPARED_KEYS: usize = 2_000;

/// A walk under way.
#[derive(Default)]
struct Walk {
    after: Option<Key>,
    /// The least of the vectors that the answers carried.
    least: Option<Vector>,
    /// What was forgotten where the first answer came from.
    settled: Settled,
    /// A value is needed that was left out, since this node had it once.
    wants_all: bool,
    count: usize,
}

/// What a node was waiting for, and since when.
type Lacking = Option<(Vector, Instant)>;

impl Core {
    pub async fn catch_up(self: Rc<Self>) {
        let (mut walk, mut lacking): (Option<Walk>, Lacking) = (None, None);
        let mut target = None;
        let mut found_at = Instant::now();
        let mut walk_at = Instant::now();
        let mut was_returning = false;
        let (mut next, mut stirred) = (Instant::now(), self.stirred.subscribe());
        loop {
            self.next_tick(next, &mut stirred).await;
            next = Instant::now();
            let Ok((_, replica)) = self.state() else { continue };
            let is_returning = replica.before.is_some();
            if is_returning != was_returning {
                (walk, was_returning) = (None, is_returning);
            }
            self.end_sync(&replica, &mut target);
            let to = match is_returning {
                true => self.any(&replica, |_| true),
                false => self.lacked(&replica, &mut lacking),
            };
            let Some(to) = to else {
                if is_returning && found_at.elapsed() >= GIVE_UP_AFTER {
                    log::warn!(
                        "nobody is there to compare with: this node goes on with what it has"
                    );
                    self.try_step(Step::GiveUp).await;
                }
                if !is_returning && lacking.is_none() && !self.around.mode.is_syncing() {
                    next += IDLE_TICK;
                }
                continue;
            };
            found_at = Instant::now();
            if Instant::now() < walk_at && !is_returning {
                continue;
            }
            let begun = Instant::now();
            let going = walk.get_or_insert_default();
            self.around.metrics.replica_walks.inc();
            match self.go(&to, going, is_returning).await {
                Ok(()) => {
                    let (count, took) = (going.count, begun.elapsed());
                    log::info!(
                        "all that {} has was looked through: {count} versions came",
                        to.address
                    );
                    let pause = if count < WORTH_IT { 20 * took } else { Duration::ZERO };
                    walk_at = Instant::now() + pause.min(self.options.walk_pause);
                    (walk, lacking) = (None, None);
                }
                Err(reason) => {
                    log::debug!("a walk at {} stops: {reason}", to.address);
                    sleep(PATIENCE / 10).await;
                }
            }
        }
    }

    /// A member that has its data to give, and fits.
    pub fn any(&self, replica: &Replica, fits: impl Fn(&Standing) -> bool) -> Option<Addressee> {
        let peers = self.peers.borrow();
        let fitting = peers.ready().filter(|(_, peer)| fits(&peer.standing));
        let fitting: Vec<&String> = fitting.map(|(name, _)| name).collect();
        let chosen = self.around.random.below(fitting.len() as u64) as usize;
        let name = *fitting.get(chosen)?;
        let address = replica.members.get(name)?.address.clone();
        Some(Addressee { name: Some(name.clone()), address })
    }

    /// A member that has what this one has lacked for a while.
    fn lacked(&self, replica: &Replica, lacking: &mut Lacking) -> Option<Addressee> {
        let vector = &replica.standing.vector;
        if lacking.as_ref().is_some_and(|(wanted, _)| vector.covers_all(wanted)) {
            *lacking = None;
        }
        let ahead =
            self.peers.borrow().ahead_of(vector).next().map(|(_, it)| it.standing.vector.clone());
        let (wanted, since) = match lacking {
            Some(lacking) => lacking,
            None => lacking.insert((ahead?, Instant::now())),
        };
        let is_urgent = self.around.mode.is_syncing()
            || wanted.beyond(vector).any(|origin| self.has_ended(replica, origin));
        if since.elapsed() < PATIENCE && !is_urgent {
            return None;
        }
        let settled = &replica.standing.settled;
        let found =
            self.any(replica, |there| there.vector.covers_all(wanted) && there.settled == *settled);
        found.or_else(|| self.any(replica, |there| !vector.covers_all(&there.vector)))
    }

    /// Whether a life seems over, so that no stream will bring its writes: all members answer, and were last heard in other ones.
    /// One that has just begun may seem so, which costs a walk.
    fn has_ended(&self, replica: &Replica, origin: Origin) -> bool {
        let peers = self.peers.borrow();
        let is_in_another = |peer: &Peer| peer.answers && peer.origin != origin;
        self.other_names(replica).all(|name| peers.get(name).is_some_and(is_in_another))
    }

    /// Goes on with a walk until its end.
    async fn go(&self, to: &Addressee, walk: &mut Walk, is_returning: bool) -> Result<(), String> {
        let mut pieces = Pieces::default();
        loop {
            let (_, replica) = self.state()?;
            if replica.before.is_some() != is_returning {
                return Err("this node has begun or ended to return".into());
            }
            let before = replica
                .before
                .clone()
                .map(|before| if walk.wants_all { Vector::default() } else { before });
            let (asked, most_bytes) = (Instant::now(), pieces.bytes(self.options.piece_bytes));
            let ask = Ask::Walk { after: walk.after.clone(), before, most_bytes };
            let answer = self.ask(to, ask).await?;
            let Told::Piece { records, to: end } = answer.told else {
                return Err("it has nothing to give now".into());
            };
            let there = answer.head.standing;
            let least = walk
                .least
                .as_ref()
                .map_or_else(|| there.vector.clone(), |it| it.meet(&there.vector));
            let bytes: usize = records.iter().map(Carried::payload_bytes).sum();
            let count = records.len();
            if is_returning {
                self.compare(there, walk, &least, records, &end).await?;
            } else {
                let knows = match end.is_none() || planted(PlantedBug::WalkEndsEarly) {
                    true => Knowledge::Walk(least.clone()),
                    false => Knowledge::Same,
                };
                let stepped = self.step(self.taking(there, records, knows)).await?;
                if !stepped.is_done {
                    return Err("the two have not forgotten the same".into());
                }
            }
            walk.count += count;
            (walk.after, walk.least, walk.wants_all) = (end, Some(least), false);
            if walk.after.is_none() {
                return Ok(());
            }
            pieces.note(asked.elapsed());
            if bytes > most_bytes / 2 {
                let (serving, syncing) = self.options.piece_pause;
                let pause = if self.around.mode.is_syncing() { syncing } else { serving };
                sleep(pause.mul_f64(most_bytes as f64 / self.options.piece_bytes as f64)).await;
            }
        }
    }

    /// Becomes like the other in the keys of a piece, a part at a time.
    async fn compare(
        &self,
        there: Standing,
        walk: &mut Walk,
        least: &Vector,
        records: Vec<Carried>,
        end: &Option<Key>,
    ) -> Result<(), String> {
        if walk.least.is_none() {
            walk.settled = there.settled.clone();
        }
        let (first, now) = (&walk.settled, &there.settled);
        if !now.vector.covers_all(&first.vector) || now.time < first.time {
            return Err("it has forgotten less than the one that answered before".into());
        }
        let (mut records, mut after) = (VecDeque::from(records), walk.after.clone());
        loop {
            let (state, _) = self.state()?;
            let own = state.split(&after, end, COMPARED_KEYS).map_err(|error| error.to_string())?;
            let theirs = records.get(COMPARED_KEYS - 1).map(|carried| carried.key.clone());
            let to = own.into_iter().chain(theirs).min().or_else(|| end.clone());
            let is_in = |carried: &Carried| to.as_ref().is_none_or(|to| carried.key <= *to);
            let count = records.iter().take_while(|carried| is_in(carried)).count();
            let part: Vec<Carried> = records.drain(..count).collect();
            let is_last = to == *end;
            let standing = Standing { vector: least.clone(), settled: walk.settled.clone() };
            let step = Step::Compare {
                there: there.vector.clone(),
                after,
                to: to.clone(),
                records: part,
                end: (is_last && end.is_none()).then_some(standing),
            };
            if !self.step(step).await?.is_done {
                walk.wants_all = true;
                return Err("a value is needed that was left out".into());
            }
            if is_last {
                return Ok(());
            }
            after = to;
        }
    }
}
