//! Protocol version negotiation.
//!
//! A caller first tries its newest version. If that is rejected, it retries with the version that the peer offers, so
//! reaching an older release takes two attempts. The older version is cached by address, but only while connected,
//! because the peer may have been upgraded by the next connection.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use tokio::sync::watch;

use crate::sync::Mutex;
use crate::types::{Level, OLDEST_LIVE_LEVEL};

/// The protocol versions that a node supports, shared by its dialer and listener. Cheap to clone.
#[derive(Clone)]
pub struct Versions {
    newest: Level,
    level: watch::Receiver<Level>,
    older_versions: Arc<Mutex<BTreeMap<String, Level>>>,
}

impl Versions {
    /// Creates the versions of a node that supports up to `newest`. `level` tracks its cluster's protocol level.
    pub fn new(newest: Level, level: watch::Receiver<Level>) -> Versions {
        Versions { newest, level, older_versions: Arc::default() }
    }

    pub fn newest(&self) -> Level {
        self.newest
    }

    /// Returns the cluster's protocol level, as applied on this node.
    pub fn level(&self) -> Level {
        *self.level.borrow()
    }

    /// Returns the versions that members may use. All of them support at least the cluster's protocol level.
    pub(crate) fn of_members(&self) -> RangeInclusive<Level> {
        self.level().max(OLDEST_LIVE_LEVEL)..=self.newest
    }

    /// Returns the version to try first for `address`.
    pub(crate) fn first_for(&self, address: &str) -> Level {
        let cached = self.older_versions.lock().get(address).copied();
        cached.map_or(self.newest, |version| version.max(*self.of_members().start()))
    }

    /// Records the version negotiated with `address`.
    pub fn note(&self, address: &str, version: Level) {
        if version < self.newest {
            self.older_versions.lock().insert(address.to_owned(), version);
        }
    }

    /// Discards the cached version after a connection to `address` has closed or failed.
    pub fn forget(&self, address: &str) {
        self.older_versions.lock().remove(address);
    }
}
