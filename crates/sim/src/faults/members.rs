//! Changes of the members during other faults.

use tokio::time::{Duration, sleep};

use super::Faults;
use crate::features::{Choose, Feature};
use crate::operator::changes;
use crate::operator::etcd_admin::Kubeadm;
use crate::operator::settings::Settings;

const MAX_ADDED_MACHINES: usize = 2;

impl Faults<'_> {
    /// Sets up another machine with the settings of the member `model`.
    pub(super) async fn add_machine(&self, model: String) -> bool {
        let Some(name) = self.next_machine() else { return false };
        let (operator, is_learner) = (self.operator.clone(), self.random.one_in(3));
        operator.set_up(&name, Settings { is_learner, ..operator.settings(&model) }).await;
        if is_learner || operator.features.has(Feature::EtcdMode) {
            self.spawn_request(
                async move { drop(changes::add_member(&operator, &model, &name).await) },
            );
        }
        true
    }

    /// Removes a member other than `spared` after a wait, and brings it back.
    pub(super) fn remove_and_rejoin(&self, spared: Option<&String>, wait: Duration) -> bool {
        let Some((via, name)) = self.random_pair(spared) else { return false };
        let (operator, delay) = (self.operator.clone(), self.random_duration(0, 1_500));
        self.spawn_request(async move {
            sleep(wait).await;
            let _ = changes::remove_member(&operator, &via, &name).await;
            sleep(delay).await;
            if operator.rejoins(&name) {
                changes::restart(&operator, &name, Duration::ZERO).await;
            } else {
                let _ = changes::add_member(&operator, &via, &name).await;
            }
        });
        true
    }

    pub(super) fn join_with_kubeadm(&self, model: &str) -> bool {
        let Some(name) = self.next_machine() else { return false };
        self.operator
            .prepare(&name, Settings { is_learner: false, ..self.operator.settings(model) });
        self.spawn_request(Kubeadm::new(self.operator, name, self.deadline).join());
        true
    }

    pub(super) fn reset_with_kubeadm(&self, name: String) -> bool {
        let is_possible =
            self.operator.voters().len() > 2 && !self.operator.settings(&name).is_learner;
        if is_possible {
            self.spawn_request(Kubeadm::new(self.operator, name, self.deadline).reset_and_join());
        }
        is_possible
    }

    fn next_machine(&self) -> Option<String> {
        let count = self.operator.machines().len();
        (count < self.operator.features.machines() + MAX_ADDED_MACHINES)
            .then(|| format!("n{}", count + 1))
    }
}
