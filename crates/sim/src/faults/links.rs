//! Faults of the links between machines.

use std::time::Duration;

use super::plan::Kind;
use super::{Faults, Repair};
use crate::coverage::Condition;
use crate::net::LinkQuality;

impl Faults<'_> {
    /// Schedules the end of the faults of links for which no repair is scheduled yet.
    pub(super) fn schedule_link_repair(&mut self, after: Duration) {
        let mut faults = self.world().network.faults();
        for (_, repair) in &self.repairs {
            if let Repair::Links(scheduled) = repair {
                faults = &faults - scheduled;
            }
        }
        self.schedule_repair(after, Repair::Links(faults));
    }

    pub(super) fn degrade_links(&self, kind: Kind, (one, other): (String, String)) {
        let network = &self.world().network;
        match kind {
            Kind::Partition => {
                // Split the machines at random, with at least one on each side.
                let names = self.operator.names();
                let inside = |name: &String| *name == one || (*name != other && self.below(2) == 0);
                let (ours, theirs): (Vec<_>, Vec<_>) = names.iter().partition(|name| inside(name));
                self.world().trace(format_args!("partition: {ours:?} and {theirs:?}"));
                for (one, other) in
                    ours.iter().flat_map(|one| theirs.iter().map(move |it| (one, it)))
                {
                    network.cut(one, other);
                    network.cut(other, one);
                }
            }
            Kind::OneWayCut => network.cut(&one, &other),
            Kind::LinkCut => {
                self.operator.findings.meets(Condition::PairCut);
                network.cut(&one, &other);
                network.cut(&other, &one);
            }
            Kind::Refused => {
                // Refuse connections on one link, or on all links of the leader. In the latter case the leader keeps
                // running, but appears dead to the others, and one of them takes over. Among five machines, one
                // follower stays with the leader.
                let names = self.operator.names();
                let leader = names.iter().find(|name| self.world().is_leader(name));
                match leader.filter(|_| self.below(2) == 0) {
                    Some(leader) => {
                        let (minority, majority): (Vec<_>, Vec<_>) = names
                            .iter()
                            .partition(|name| *name == leader || names.len() >= 5 && **name == one);
                        for name in minority {
                            majority.iter().for_each(|other| network.refuse(name, other));
                        }
                    }
                    None => network.refuse(&one, &other),
                }
            }
            _ => {
                let quality = match kind {
                    Kind::Loss => LinkQuality {
                        lost_per_mille: 20 + self.below(300),
                        ..LinkQuality::default()
                    },
                    _ => LinkQuality {
                        delay: self.random_duration(10, 400),
                        ..LinkQuality::default()
                    },
                };
                network.degrade(&one, &other, quality);
            }
        }
    }
}
