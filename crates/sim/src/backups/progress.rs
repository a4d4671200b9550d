//! The wait for a backup that is slow. Small objects and a distant bucket can make a few megabytes of log take a minute.

use super::BEHIND;
use super::bucket::Bucket;
use crate::world::World;

/// The most times that a wait is repeated, so that uploads which never reach their goal fail too.
const MAX_WAITS: usize = 8;

/// Repeats `wait` after a timeout, provided that the log in the bucket has grown and one of `names` reports the lag.
pub async fn while_catching_up(
    world: &World,
    bucket: &Bucket,
    names: &[impl AsRef<str>],
    wait: impl AsyncFn() -> Result<(), String>,
) -> Result<(), String> {
    let reports_lag =
        |name: &str| world.metrics(name).is_some_and(|it| it.backup_state.get() == BEHIND);
    for _ in 1..MAX_WAITS {
        let before = bucket.newest_log_object();
        let result = wait().await;
        let is_catching_up = bucket.newest_log_object() != before
            && names.iter().any(|name| reports_lag(name.as_ref()));
        if result.is_ok() || !is_catching_up {
            return result;
        }
    }
    wait().await
}
