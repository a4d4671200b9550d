//! The defaults of the election timeouts. If only one of the two is set, the other follows from it.

use std::time::Duration;

use super::Config;

pub(super) const DEFAULT_MIN: Duration = Duration::from_secs(1);
pub(super) const DEFAULT_MAX: Duration = Duration::from_secs(2);

/// The lower limits of a derived timeout. They are the defaults of release 0.2, so every configuration that was valid
/// with those remains valid.
const LOWEST_DERIVED_MIN: Duration = Duration::from_millis(300);
const LOWEST_DERIVED_MAX: Duration = Duration::from_millis(600);

/// The upper limit of both settings.
pub(super) const LONGEST: Duration = Duration::from_mins(1);

/// Derives the timeout that is not set from the one that is.
pub(super) fn derive(config: &mut Config) {
    let is_set = |key| config.origins.contains_key(key);
    let set = (is_set("raft.election_timeout_min"), is_set("raft.election_timeout_max"));
    let raft = &mut config.raft;
    match set {
        (true, false) => {
            raft.election_timeout_max =
                (raft.election_timeout_min * 2).clamp(LOWEST_DERIVED_MAX, LONGEST);
        }
        (false, true) => {
            let half = Duration::from_millis(raft.election_timeout_max.as_millis() as u64 / 2);
            raft.election_timeout_min = half.clamp(LOWEST_DERIVED_MIN, DEFAULT_MIN);
        }
        (true, true) | (false, false) => {}
    }
}
