//! A network that stays bad: narrow links, links that drop large packets, or a slow name server.
//!
//! Two checks do not depend on the cause. While the verdict is `healthy` or `degraded`, a put of the maximum size commits in the time
//! that the links need. And the writes of a sequential connection apply in order (`order`). Beyond that, the put must commit if
//! any majority could carry it, and leadership must not circulate.

mod order;

use conuredb::api::health::Verdict;
use conuredb::types::NEWEST_LEVEL;
use tokio::time::{Duration, Instant, sleep};

use crate::features::Choose;
use crate::http::{Method, Request};
use crate::operator::Operator;
use crate::operator::changes::{raise_quota, restart};
use crate::operator::convergence::{CONVERGENCE_TIMEOUT, converge};
use crate::operator::settings::MAX_VALUE_BYTES;
use crate::probe::{PREFIX, Probe};
use crate::reference::Reference;

/// The largest value needs 10 s at this rate, which is longer than any fixed timeout of an append has been.
const NARROW_BYTES_PER_SECOND: u32 = 100_000;

/// The time for the largest put. It covers a forwarded transfer on narrow links, a handover, and a second transfer.
const PUT_TIMEOUT: Duration = Duration::from_secs(40);

/// The time of a lookup when the first of two name servers is down.
const SLOW_LOOKUP: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    NarrowLinks,
    SmallMtu,
    SlowLookups,
}

struct BadNetwork<'a> {
    operator: &'a Operator,
    reference: &'a Reference,
    probe: Probe<'a>,
    fault: Fault,
    /// The members all of whose links have the fault.
    members: Vec<String>,
}

/// Runs the checks on a healthy cluster, and leaves it healthy.
pub async fn run(operator: &Operator, reference: &Reference) -> Result<(), String> {
    let (world, names) = (&operator.world, operator.names());
    raise_quota(operator).await;
    for name in &names {
        operator.change_settings(name, |it| {
            (it.takes_large_values, it.has_small_limits) = (true, false)
        });
    }
    restart_each(operator).await?;
    let fault = world.random.pick(&[Fault::NarrowLinks, Fault::SmallMtu, Fault::SlowLookups]);
    let members = match world.random.below(4) {
        0 => names.clone(),
        1 => vec![world.random.pick(&names)],
        _ => Vec::from_iter(operator.leader()),
    };
    let probe = Probe::new(operator, reference.model().revision());
    let network = BadNetwork { operator, reference, probe, fault, members };
    let result = network.check().await;
    result.map_err(|message| format!("{message}, with {fault:?} at {:?}", network.members))?;
    world.network.set_lookup_time(Duration::ZERO);
    operator.repair_faults();
    converge(operator, CONVERGENCE_TIMEOUT, "the end of a bad network").await
}

async fn restart_each(operator: &Operator) -> Result<(), String> {
    for name in operator.names() {
        restart(operator, &name, Duration::ZERO).await;
        converge(operator, CONVERGENCE_TIMEOUT, &format!("a restart of {name}")).await?;
    }
    Ok(())
}

impl BadNetwork<'_> {
    async fn check(&self) -> Result<(), String> {
        let BadNetwork { operator, fault, members, .. } = self;
        let (network, names) = (&operator.world.network, operator.names());
        operator.world.trace(format_args!("FAULT {fault:?} at {members:?}"));
        operator.findings.record_fault("bad_network");
        for (one, other) in members.iter().flat_map(|one| names.iter().map(move |it| (one, it))) {
            match fault {
                Fault::NarrowLinks => network.narrow(one, other, NARROW_BYTES_PER_SECOND),
                Fault::SmallMtu => network.drop_large_packets(one, other),
                Fault::SlowLookups => network.set_lookup_time(SLOW_LOOKUP),
            }
        }
        if *fault == Fault::SlowLookups {
            restart_each(operator).await?;
        }
        operator.supervise_while(self.check_largest_put()).await?;
        if *fault != Fault::SmallMtu {
            operator.supervise_while(order::check(operator, self.reference)).await?;
        }
        Ok(())
    }

    /// Returns whether a majority of the voters can exchange large packets, and can find that out.
    fn has_working_majority(&self) -> bool {
        let voters = self.operator.actual_voters();
        let working = voters.iter().filter(|name| !self.members.contains(name)).count();
        let are_links_tested =
            self.operator.names().iter().all(|it| self.operator.settings(it).level == NEWEST_LEVEL);
        self.fault != Fault::SmallMtu || working > voters.len() / 2 && are_links_tested
    }

    /// Sends the put once for each leader, as a client that retries would. A wrong MTU on the way to the leader is no fault of the others.
    async fn check_largest_put(&self) -> Result<(), String> {
        let BadNetwork { operator, probe, .. } = self;
        let (world, key, started) = (&operator.world, format!("{PREFIX}largest"), Instant::now());
        let mut leaders = Vec::new();
        while started.elapsed() < PUT_TIMEOUT {
            if self.reference.model().current().contains_key(key.as_bytes()) {
                operator.findings.record_coverage("largest_put_committed");
                return probe
                    .until("a put after the largest", async || {
                        probe.put_anywhere(&operator.names(), "small").await
                    })
                    .await
                    .map(drop);
            }
            if let Some(leader) = operator.leader().filter(|it| leaders.last() != Some(it)) {
                leaders.push(leader.clone());
                let node = if self.fault == Fault::SmallMtu {
                    leader
                } else {
                    world.random.pick(&operator.names())
                };
                probe.until("a login", async || probe.status(&node).await).await?;
                let put =
                    Request::new(Method::PUT, format!("/kv/{key}")).body(vec![7; MAX_VALUE_BYTES]);
                let result = probe.send(&node, put).await.map(drop);
                world.trace(format_args!("the largest put at {node}: {result:?}"));
            }
            let may_hand_over =
                self.fault != Fault::SlowLookups && self.members == leaders[..leaders.len().min(1)];
            if leaders.len() > 1 + usize::from(may_hand_over) {
                return Err(format!("leadership went round: {leaders:?}"));
            }
            sleep(Duration::from_millis(500)).await;
        }
        let node = world.random.pick(&operator.names());
        let health = probe.until("a verdict", async || probe.health(&node).await).await?;
        let failure = format!("the largest put has not committed within {PUT_TIMEOUT:?}");
        if matches!(health.verdict, Verdict::Healthy | Verdict::Degraded) {
            return Err(format!("{failure}, but {node} says {:?}", health.summary));
        }
        if self.has_working_majority() { Err(failure) } else { Ok(()) }
    }
}
