//! The planted bugs of the read and write paths that need more code than an `if planted(..)` at the call site. Only the
//! feature `planted-bugs` compiles this module.

use std::sync::Arc;

use super::context::Context;
use crate::actors::messages::View;
use crate::actors::storage::HidingView;
use crate::planted_bugs::{PlantedBug, planted};
use crate::types::{Command, Condition, Operation};

/// Applies the planted bug, if any, to a command that is about to be proposed.
pub(super) fn alter_command(context: &Context, mut command: Command) -> Command {
    if planted(PlantedBug::WallClockBelieved) {
        command.time_ms = context.clock.unix_ms();
    }
    if planted(PlantedBug::ConditionCheckedAtPropose)
        && let Operation::Put { key, condition, .. } | Operation::Delete { key, condition } =
            &mut command.operation
        && let Ok(current) = context.reader.snapshot().get(key)
        && condition.holds(current.map(|record| record.mod_revision))
    {
        *condition = Condition::None;
    }
    command
}

/// Applies the planted bug, if any, to the view that a read returns.
pub(super) fn alter_view(view: Arc<dyn View>, now_ms: u64) -> Arc<dyn View> {
    if planted(PlantedBug::ExpiryByLocalClock) {
        Arc::new(HidingView { view, now_ms })
    } else {
        view
    }
}
