//! Looks now and then for what the rules cannot: versions whose writer is gone for good, and data that differ where they must
//! not, by a defect or a damaged disk.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use tokio::task::yield_now;
use tokio::time::sleep;

use super::talk::Addressee;
use super::wire::{Ask, Told};
use super::{Core, LOOKED_AT_ONCE};
use crate::eventual::step::{Carried, Knowledge, MAX_ANEW, Step};
use crate::eventual::{Dot, Vector};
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

    /// Two nodes with equal vectors, and nothing beyond them, have the same. If they do not, each takes the greater version of the other's.
    async fn look_again(
        &self,
        to: &Addressee,
        after: &Option<Key>,
        end: &Option<Key>,
    ) -> Result<(), String> {
        let (state, replica) = self.state()?;
        let sum = state.sum(&replica, after, end).map_err(|error| error.to_string())?;
        let ask = Ask::Compare { after: after.clone(), sums: vec![Sum { to: end.clone(), sum }] };
        let answer = self.ask_as(&replica, to, ask, Default::default()).await?;
        if answer.head.standing != replica.standing || answer.told == Told::Differ(Vec::new()) {
            return Ok(());
        }
        let records = self.between(&state, &replica, after, end)?;
        // A walk brings versions before it moves the vector, so one that is under way, or was cut short, leaves nodes unequal.
        let vector = &replica.standing.vector;
        let are_covered = |all: &[Carried]| all.iter().all(|it| vector.covers(it.stamp.dot()));
        if !are_covered(&records) || self.peers.borrow().ahead_of(vector).next().is_some() {
            return Ok(());
        }
        let ask = Ask::Mend { after: after.clone(), to: end.clone(), records };
        let answer = self.ask(to, ask).await?;
        let Told::Piece { records, .. } = answer.told else { return Ok(()) };
        if !are_covered(&records) {
            return Ok(());
        }
        self.around.metrics.replica_differences.inc();
        log::error!(
            "this node and {} differ in keys where they must not: a defect, or a damaged disk; the greater versions are taken \
             on both",
            to.address
        );
        self.step(self.taking(answer.head.standing, records, Knowledge::Same)).await.map(drop)
    }

    /// All versions behind a key, up to another.
    pub fn between(
        &self,
        state: &KvSnapshot,
        replica: &Replica,
        after: &Option<Key>,
        to: &Option<Key>,
    ) -> Result<Vec<Carried>, String> {
        let found = state.everything(replica, after, &Vector::default(), self.piece());
        let mut records = found.map_err(|error| error.to_string())?.records;
        records.retain(|carried| to.as_ref().is_none_or(|to| carried.key <= *to));
        Ok(records)
    }
}
