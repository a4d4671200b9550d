//! Looks now and then for what the rules cannot: versions whose writer is gone for good, and data that differ where they must
//! not, by a defect or a damaged disk.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use tokio::task::yield_now;
use tokio::time::sleep;

use super::pace::small_piece_bytes;
use super::talk::{Addressee, Manner};
use super::wire::{Answer, Ask, Told};
use super::{Core, LOOKED_AT_ONCE};
use crate::eventual::step::{Carried, Knowledge, MAX_ANEW, Step};
use crate::eventual::{Dot, Stamp, Vector};
use crate::storage::kv::KvSnapshot;
use crate::storage::kv::replica::{Found, Limits, Replica, Sum};
use crate::types::Key;

/// After which ranges that differed are looked at again: a write may have been under way.
const SECOND_LOOK: Duration = Duration::from_secs(5);

/// Sums of one question, each over 4,096 keys: as many as others on this thread may wait for, here and there.
const MOST_SUMS: usize = 32;

impl Core {
    pub async fn prove(self: Rc<Self>) {
        let mut orphans = BTreeSet::new();
        loop {
            sleep(self.options.proof_pause).await;
            if let Err(reason) = self.adopt(&mut orphans).await {
                log::debug!("orphans were not looked for: {reason}");
            }
            if let Err(reason) = self.check_one().await {
                log::debug!("nothing was proven: {reason}");
            }
        }
    }

    /// Tells anew what neither this node's vector nor any member's covers, twice in a row: nobody else will bring it.
    async fn adopt(&self, before: &mut BTreeSet<(Key, Dot)>) -> Result<(), String> {
        let (state, replica) = self.state()?;
        let mut all = replica.standing.vector.clone();
        for to in self.others(&replica) {
            let peers = self.peers.borrow();
            let peer = to.name.as_ref().and_then(|name| peers.get(name));
            all = all.join(&peer.ok_or("a member was not heard")?.standing.vector);
        }
        let state = state.in_passing();
        let limits = Limits { looked_at: LOOKED_AT_ONCE, ..self.piece() };
        let (mut found, mut after) = (BTreeSet::new(), None);
        loop {
            let piece = state.heads_beyond(&replica, &after, &all, limits);
            let Found { records, to } = piece.map_err(|error| error.to_string())?;
            found.extend(records.into_iter().map(|it| (it.key, it.stamp.dot())));
            after = to;
            if after.is_none() || found.len() >= MAX_ANEW {
                break;
            }
            yield_now().await;
        }
        let versions = found.intersection(before).take(MAX_ANEW).cloned();
        let versions: Vec<(Key, Dot)> = versions.collect();
        *before = found;
        if !versions.is_empty() {
            log::info!("{} versions are told anew, whose writer is gone", versions.len());
            self.step(Step::TellAnew { versions }).await?;
        }
        Ok(())
    }

    /// Proves with a random member that both have the same.
    async fn check_one(&self) -> Result<(), String> {
        let (_, replica) = self.state()?;
        let Some(to) = self.any(&replica, |there| *there == replica.standing) else {
            return Ok(());
        };
        let mut after = None;
        loop {
            let (state, replica) = self.state()?;
            let sums = state.in_passing().sums(&replica, &after, MOST_SUMS);
            let sums = sums.map_err(|error| error.to_string())?;
            let differ = self.differ(&to, &after, &sums).await?;
            for number in differ {
                let from = number.checked_sub(1).map_or(&after, |before| &sums[before].to);
                sleep(SECOND_LOOK).await;
                self.look_again(&to, from, &sums[number].to).await?;
            }
            after = sums.last().and_then(|sum| sum.to.clone());
            if after.is_none() {
                return Ok(());
            }
        }
    }

    async fn differ(
        &self,
        to: &Addressee,
        after: &Option<Key>,
        sums: &[Sum],
    ) -> Result<Vec<usize>, String> {
        let ask = Ask::Compare { after: after.clone(), sums: sums.to_vec() };
        match self.ask(to, ask).await?.told {
            Told::Differ(differ) => {
                Ok(differ.into_iter().map(|it| it as usize).filter(|it| *it < sums.len()).collect())
            }
            _ => Err("it does not compare now".into()),
        }
    }

    /// Mends a range that still differs, a piece at a time.
    async fn look_again(
        &self,
        to: &Addressee,
        after: &Option<Key>,
        end: &Option<Key>,
    ) -> Result<(), String> {
        let (state, replica) = self.state()?;
        let sum = state.sum(&replica, after, end).map_err(|error| error.to_string())?;
        if self.differ(to, after, &[Sum { to: end.clone(), sum }]).await?.is_empty() {
            return Ok(());
        }
        let mut after = after.clone();
        loop {
            after = self.mend_piece(to, after, end).await?;
            if after == *end {
                return Ok(());
            }
        }
    }

    /// Compares stamps with a node of equal standing, and mends the keys that differ. Returns the last key that is done with.
    async fn mend_piece(
        &self,
        to: &Addressee,
        after: Option<Key>,
        end: &Option<Key>,
    ) -> Result<Option<Key>, String> {
        let (state, replica) = self.state()?;
        let vector = &replica.standing.vector;
        let most_bytes = small_piece_bytes(self.options.piece_bytes);
        let ask = Ask::Walk { after: after.clone(), before: Some(vector.clone()), most_bytes };
        let (mut theirs, end) = match self.ask(to, ask).await? {
            Answer { head, told: Told::Piece { records, to: cut } }
                if head.standing == replica.standing =>
            {
                (records, cut.filter(|cut| is_up_to(cut, end)).or_else(|| end.clone()))
            }
            _ => return Ok(end.clone()),
        };
        let ours = state.everything_between(&replica, (&after, &end), vector, self.piece());
        let Found { records: ours, to: cut } = ours.map_err(|error| error.to_string())?;
        let end = cut.or(end);
        theirs.retain(|carried| is_up_to(&carried.key, &end));
        let differing = unexplained(after, [&ours, &theirs], vector);
        if let Some((_, first)) = differing.first() {
            self.around.metrics.replica_differences.inc_by(differing.len() as u64);
            log::error!(
                "this node and {} differ in {} keys where they must not, \"{first}\" among them: a defect, or a damaged disk; the \
                 greater versions are taken on both",
                to.address,
                differing.len()
            );
        }
        for (before, key) in differing {
            self.swap(to, before, Some(key)).await?;
        }
        Ok(end)
    }

    /// Has each of two nodes take the greater versions of the other's, behind a key and up to another.
    async fn swap(
        &self,
        with: &Addressee,
        after: Option<Key>,
        to: Option<Key>,
    ) -> Result<(), String> {
        let (state, replica) = self.state()?;
        let records = self.between(&state, &replica, &after, &to)?;
        let ask = Ask::Mend { after, to, records };
        let Answer { head, told } = self.ask_as(&replica, with, ask, Manner::default()).await?;
        let Told::Piece { records, .. } = told else { return Err("it does not mend now".into()) };
        self.step(self.taking(head.standing, records, Knowledge::Same)).await.map(drop)
    }

    /// The versions behind a key and up to another, as many as make a piece.
    pub fn between(
        &self,
        state: &KvSnapshot,
        replica: &Replica,
        after: &Option<Key>,
        to: &Option<Key>,
    ) -> Result<Vec<Carried>, String> {
        let found =
            state.everything_between(replica, (after, to), &Vector::default(), self.piece());
        found.map(|found| found.records).map_err(|error| error.to_string())
    }
}

fn is_up_to(key: &Key, end: &Option<Key>) -> bool {
    end.as_ref().is_none_or(|end| key <= end)
}

/// Keys of which two nodes have other versions, though the vector of both covers these; each with the key before it.
///
/// A version beyond the vector is no damage: a walk brings versions before it moves the vector, and may be cut short.
fn unexplained(
    mut before: Option<Key>,
    sides: [&[Carried]; 2],
    vector: &Vector,
) -> Vec<(Option<Key>, Key)> {
    let mut pairs: BTreeMap<&Key, [Option<&Stamp>; 2]> = BTreeMap::new();
    for (side, records) in sides.into_iter().enumerate() {
        for Carried { key, stamp, .. } in records {
            pairs.entry(key).or_default()[side] = Some(stamp);
        }
    }
    let differs = |(key, pair): (&Key, [Option<&Stamp>; 2])| {
        let before = before.replace(key.clone());
        let [ours, theirs] = pair.map(|stamp| stamp.map(|stamp| (stamp.time, stamp.name)));
        let are_covered = pair.iter().flatten().all(|stamp| vector.covers(stamp.dot()));
        (ours != theirs && are_covered).then(|| (before, key.clone()))
    };
    pairs.into_iter().filter_map(differs).collect()
}
