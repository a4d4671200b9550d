//! The model of quotas. It lets a write happen, measures every prefix before and after, and takes the write back if necessary.

use bytes::Bytes;

use super::{Model, State};
use crate::types::{Outcome, QuotaExceeded, QuotaLimits, QuotaRefusal, QuotaResource};

impl Model {
    pub(super) fn set_quota(
        &mut self,
        prefix: &Bytes,
        limits: Option<QuotaLimits>,
    ) -> Result<Outcome, Outcome> {
        let existed = self.quotas.remove(prefix).is_some();
        self.quotas.extend(limits.map(|limits| (prefix.clone(), limits)));
        let is_changed = existed || limits.is_some();
        is_changed.then_some(Outcome::None).ok_or(Outcome::QuotaRefused(QuotaRefusal::NotFound))
    }

    /// Returns the last quota that the last revision has grown beyond its limit.
    pub(super) fn exceeded_quota(&self) -> Option<QuotaExceeded> {
        let [.., before, after] = &self.states[..] else { return None };
        self.quotas.iter().rev().find_map(|(prefix, limits)| {
            let resources =
                [(QuotaResource::Bytes, limits.bytes), (QuotaResource::Keys, limits.keys)];
            resources.into_iter().find_map(|(resource, limit)| {
                let [used, wanted] = [before, after].map(|state| measure(state, prefix, resource));
                let limit = limit.filter(|limit| wanted > used && wanted > *limit)?;
                let (prefix, growth) = (prefix.clone(), wanted - used);
                Some(QuotaExceeded { prefix, resource, used, limit, growth })
            })
        })
    }

    pub(super) fn undo_last_revision(&mut self) {
        let revision = self.revision();
        self.retained.retain(|change| change.revision < revision);
        self.states.pop();
        self.records = self.states[revision as usize - 1].clone();
        self.part_states.clear();
    }
}

fn measure(state: &State, prefix: &[u8], resource: QuotaResource) -> u64 {
    let records = state.iter().filter(|(key, _)| key.starts_with(prefix));
    match resource {
        QuotaResource::Bytes => records.map(|(key, it)| (key.len() + it.value.len()) as u64).sum(),
        QuotaResource::Keys => records.count() as u64,
    }
}
