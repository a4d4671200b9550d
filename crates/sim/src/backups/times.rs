//! The check of a restore to a point in time.

use conure_node::actors::backup::ArchiveError;
use conure_node::actors::messages::archive::Target;
use conure_storage::storage::kv::clock_steps::ClockStep;
use conuredb::types::{KeyRange, Revision};

use super::damages::Damages;
use super::restores::Restores;
use crate::environment::START_UNIX_MS;
use crate::exemptions::{AMBIGUOUS_TIME, DAMAGED_OBJECT};
use crate::operator::Operator;
use crate::reference::Reference;

/// The deviation of the log clock from the wall clock that a leader tolerates, and its margin after an outage.
pub const CLOCK_TOLERANCE_MS: u64 = 750;
/// The timeout of a clock query, with the longest election timeouts of a run.
const MAX_CLOCK_LAG_MS: u64 = 2_500;

/// Looks a time up in the leader's history and in the backup, which must have all times from `first_ms` on.
pub async fn check_random_time(
    damages: &Damages,
    operator: &Operator,
    leader: &str,
    restores: &Restores,
    reference: &Reference,
    first_ms: u64,
) -> Result<(), String> {
    let (world, newest) = (&operator.world, reference.model().revision());
    let at_ms = reference.applied_ms(world.random.below(newest + 1)) + world.random.below(1_000);
    let time_ms = START_UNIX_MS as u64 + at_ms;
    let check = |source: &str, first: Revision, last: Revision| {
        let is_wrong = reference.earliest_ms(first) > at_ms + CLOCK_TOLERANCE_MS
            || reference.applied_ms(last + 1) < at_ms.saturating_sub(CLOCK_TOLERANCE_MS);
        if is_wrong {
            let steps = world.state(leader).map(|it| (it.clock_steps(), it.clock_ahead_ms()));
            Err(format!(
                "{source} gave the revisions {first} to {last} for the time {at_ms} ms; the clock had {steps:?}"
            ))
        } else {
            Ok(())
        }
    };
    if let Some(Ok((Some(first), last))) =
        world.state(leader).map(|it| it.revisions_at(time_ms, &KeyRange::default()))
    {
        check("the history", first, last)?;
    }
    // A new leader's log clock lags by the delay of its last clock query, which is recorded like a step of the clocks.
    let steps = world.state(leader).and_then(|it| it.clock_steps().ok()).unwrap_or_default();
    let is_lag =
        |step: &ClockStep| (step.from_ms..step.from_ms + MAX_CLOCK_LAG_MS).contains(&step.to_ms);
    let has_lagged = !steps.is_empty() && steps.iter().all(is_lag);
    let error = match restores.attempt(Target::Time(time_ms), None).await? {
        Ok(restored) => return check("the backup", restored, restored),
        Err(error) => error,
    };
    let revision_at =
        |ms: u64| (0..=newest).rfind(|it| reference.applied_ms(*it) <= ms).unwrap_or(0);
    let had_wrong_clock = operator.had_wrong_clock.get();
    // A wrong clock can have given that time to any revision.
    let candidates = if had_wrong_clock {
        0..=newest
    } else {
        revision_at(at_ms.saturating_sub(CLOCK_TOLERANCE_MS))
            ..=revision_at(at_ms + CLOCK_TOLERANCE_MS)
    };
    let is_ambiguous = matches!(&error, ArchiveError::Refused(reason)
        if had_wrong_clock || has_lagged && reason.contains("ambiguous"));
    if time_ms < first_ms
        || operator.findings.exempts(AMBIGUOUS_TIME, is_ambiguous)
        || operator.findings.exempts(DAMAGED_OBJECT, damages.affect(candidates, reference))
    {
        return Ok(());
    }
    Err(format!("cannot restore the time {at_ms} ms: {error}"))
}
