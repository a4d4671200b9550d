//! Alarms of the etcd API: once a change is acknowledged, every node that has caught up shows it.

use super::Workload;
use crate::client::{self, view};
use crate::group::Observer;
use crate::recorder::Recorder;
use conure_node::actors::messages::Consistency;
use conuredb::types::{Alarm, AlarmKind, Operation, Outcome};

impl Workload {
    /// Raises a new alarm and, in half of the cases, clears it again. Its kind is `Corrupt`, because that kind does not
    /// block the writes of other clients.
    pub(super) async fn toggle_alarm(&self, node: &str) {
        let alarm = Alarm { kind: AlarmKind::Corrupt, node_id: self.next_event() };
        for is_on in [true, false].into_iter().take(1 + self.below(2)) {
            let operation = Operation::SetAlarm { alarm, is_on };
            match client::write(&self.world, node, operation, None).await {
                Ok(Outcome::None) => self.findings.record_coverage("alarm_changed"),
                Ok(outcome) => {
                    return self
                        .violation(format!("setting {alarm:?} to {is_on} returned {outcome:?}"));
                }
                Err(_) => return,
            }
            let reader = self.random_node();
            let Some(gateway) = self.world.gateway(&reader) else { continue };
            if view(&self.world, &reader, Consistency::Linearizable).await.is_ok()
                && gateway.etcd.borrow().alarms.contains(&alarm) != is_on
            {
                self.violation(format!("{reader} missed the change of {alarm:?} to {is_on}"));
            }
        }
    }
}
