//! The part of the store that counts toward the quota.
//!
//! Sessions and opaque keys are exempt. They have their own limits, and no client can delete them, so they could otherwise keep
//! an empty store at its quota.

use actix::prelude::*;

use super::StorageActor;

/// Sets the quota, once the exempt part has been measured.
#[derive(Message)]
#[rtype(result = "()")]
pub struct SetQuota {
    pub bytes: u64,
}

impl Handler<SetQuota> for StorageActor {
    type Result = ();

    fn handle(&mut self, SetQuota { bytes }: SetQuota, _: &mut Self::Context) {
        self.publish_quota_use(self.kv.stats().live_bytes, bytes);
        self.space.quota.set_limit(bytes);
    }
}

impl StorageActor {
    pub(super) fn publish_quota_use(&self, live_bytes: u64, quota_bytes: u64) {
        // Without a quota, a start need not wait for the measurement.
        let exempt_bytes = if quota_bytes == 0 { 0 } else { self.kv.session_bytes() };
        self.metrics.quota_exempt_bytes.set(exempt_bytes);
        self.space.quota.set_used(live_bytes.saturating_sub(exempt_bytes));
    }
}
