//! Faults that last until the trial ends.

use tokio::time::{Duration, Instant};

use crate::features::Choose;
use crate::operator::Operator;

/// Longer than any run.
pub const FOREVER: Duration = Duration::from_hours(24);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Down,
    Hung,
    StalledDisks,
    StalledStore,
    StalledLog,
    FullDisk,
    Isolated,
    /// The member can send to all others, but receives nothing.
    Deaf,
    LinkCut,
    OneWayCut,
    /// The open connections of one link work.
    NoNewConnections,
}

/// A fault of a member, or of its link to `peer`.
#[derive(Debug)]
pub struct LastingFault {
    kind: Kind,
    pub member: String,
    peer: String,
}

impl LastingFault {
    /// Chooses a fault, which hits the leader at least half of the time.
    pub fn choose(operator: &Operator) -> LastingFault {
        let (random, mut names) = (&operator.world.random, operator.names());
        let kinds = [
            Kind::Down,
            Kind::Hung,
            Kind::StalledDisks,
            Kind::StalledLog,
            Kind::FullDisk,
            Kind::Isolated,
            Kind::Deaf,
            Kind::StalledStore,
            Kind::LinkCut,
            Kind::OneWayCut,
            Kind::NoNewConnections,
        ];
        let member = operator.leader().filter(|_| random.one_in(2)).unwrap_or(random.pick(&names));
        names.retain(|name| *name != member);
        let peer = if names.is_empty() { String::new() } else { random.pick(&names) };
        LastingFault { kind: random.pick(&kinds), member, peer }
    }

    pub fn inject(&self, operator: &Operator) {
        let (world, LastingFault { kind, member, peer }) = (&operator.world, self);
        world.trace(format_args!("FAULT {self:?}"));
        operator.findings.record_fault("lasting_fault");
        match kind {
            Kind::Down => operator.take_down(member, world.random.one_in(2), FOREVER),
            Kind::Hung => {
                world.network.hang(member);
                world.set_paused(member, true);
            }
            Kind::StalledDisks => world.set_paused(member, true),
            Kind::StalledStore => world.stall_store(member, Instant::now() + FOREVER),
            Kind::StalledLog => world.stall_log(member, Instant::now() + FOREVER),
            Kind::FullDisk => operator.fill_disk(member, 0),
            Kind::Isolated => operator.isolate(member, &operator.names()),
            Kind::Deaf => operator
                .names()
                .iter()
                .filter(|it| *it != member)
                .for_each(|other| world.network.cut(other, member)),
            Kind::LinkCut => operator.isolate(member, std::slice::from_ref(peer)),
            Kind::OneWayCut => world.network.cut(member, peer),
            Kind::NoNewConnections => world.network.refuse_new(member, peer),
        }
    }

    /// Returns whether some node may get no response from another, and so be unable to judge the cluster.
    pub fn hides_members(&self) -> bool {
        !matches!(
            self.kind,
            Kind::Down
                | Kind::StalledDisks
                | Kind::StalledStore
                | Kind::StalledLog
                | Kind::FullDisk
        )
    }

    /// Returns whether only a restart of the node ends the fault.
    pub fn needs_restart(&self) -> bool {
        matches!(self.kind, Kind::StalledStore | Kind::StalledLog)
    }
}
