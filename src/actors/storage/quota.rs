//! The publication of the store's quota and of the quotas by prefix, with their use.
//!
//! Sessions and opaque keys do not count toward the store's quota. They have their own limits, and no client can delete them, so they
//! could otherwise keep an empty store at its quota.

use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;

use super::StorageActor;

/// The delay after a write with which the use of the prefixes is published.
const PREFIX_DELAY: Duration = Duration::from_millis(250);

/// The prefixes that one step measures. Each may need a few disk reads, for which writes wait.
const PREFIXES_PER_STEP: usize = 32;

/// Changes this node's setting of the quota.
#[derive(Message)]
#[rtype(result = "()")]
pub struct SetQuota {
    pub bytes: u64,
}

impl Handler<SetQuota> for StorageActor {
    type Result = ();

    fn handle(&mut self, SetQuota { bytes }: SetQuota, _: &mut Self::Context) {
        self.space.quota.change_setting(bytes);
        self.publish_quota(self.kv.stats().live_bytes);
    }
}

impl StorageActor {
    pub(super) fn publish_quota(&self, live_bytes: u64) {
        let quota = &self.space.quota;
        let limit_bytes = match quota.setting_bytes() {
            // The store records a read error as corruption.
            0 => {
                self.kv.reader().snapshot().member_quotas().map_or(quota.limit_bytes(), |table| {
                    table.into_values().max().unwrap_or_default()
                })
            }
            bytes => bytes,
        };
        // Without a quota, a start need not wait for the measurement.
        let exempt_bytes = if limit_bytes == 0 { 0 } else { self.kv.session_bytes() };
        self.metrics.quota_exempt_bytes.set(exempt_bytes);
        self.metrics.quota_bytes.set(limit_bytes);
        quota.set_used(live_bytes.saturating_sub(exempt_bytes));
        quota.set_limit(limit_bytes);
    }

    /// Publishes the use of the quotas by prefix soon, if there are any or were.
    pub(super) fn schedule_prefix_quotas(&mut self, ctx: &mut Context<Self>) {
        if self.are_prefix_quotas_scheduled
            || !self.kv.has_quotas() && self.space.quota.prefixes.load().is_empty()
        {
            return;
        }
        self.are_prefix_quotas_scheduled = true;
        ctx.run_later(PREFIX_DELAY, |actor, ctx| {
            actor.are_prefix_quotas_scheduled = false;
            if actor.kv.measure_quotas(PREFIXES_PER_STEP).is_ok_and(|has_more| has_more) {
                actor.schedule_prefix_quotas(ctx);
            }
            actor.space.quota.prefixes.store(Arc::new(actor.kv.quota_uses()));
        });
    }
}
