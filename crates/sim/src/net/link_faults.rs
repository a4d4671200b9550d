//! The faults of links as a set, so that they can be healed independently.

use std::collections::BTreeSet;

use super::{Link, SimNetwork};

pub type LinkFaults = BTreeSet<(Kind, Link)>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Cut,
    Refused,
    Degraded,
}

impl SimNetwork {
    pub(crate) fn faults(&self) -> LinkFaults {
        let state = self.lock();
        let cuts = state.cuts.iter().map(|link| (Kind::Cut, link.clone()));
        let refused = state.refused.iter().map(|link| (Kind::Refused, link.clone()));
        let degraded = state.quality.keys().map(|link| (Kind::Degraded, link.clone()));
        cuts.chain(refused).chain(degraded).collect()
    }

    pub(crate) fn heal_faults(&self, faults: &LinkFaults) {
        self.change(|state| {
            for (kind, link) in faults {
                match kind {
                    Kind::Cut => state.cuts.remove(link),
                    Kind::Refused => state.refused.remove(link),
                    Kind::Degraded => state.quality.remove(link).is_some(),
                };
            }
        });
    }
}
