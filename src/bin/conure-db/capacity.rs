//! The adaptation of a node's limits to the memory and the open file limit of its process.

use conuredb::config::{Config, Limits};

use crate::workers;

/// The memory of the process for each connection that it allows by default: three to four times what one with two streams
/// takes.
const MEMORY_PER_CONNECTION_BYTES: u64 = 256 << 10;

/// The same for a watch.
const MEMORY_PER_WATCH_BYTES: u64 = 8 << 10;

/// Chooses the number of workers, and raises the limits that were not set as far as the memory allows. Warns about
/// settings that the open file limit does not allow.
pub fn fit(config: &mut Config, file_limit: u64, memory_bytes: Option<u64>) {
    let warn_if_lowered = |key: &str, configured: usize, allowed: usize, what: &str| {
        if allowed < configured {
            log::warn!(
                "{key} is {configured}, but the open file limit of {file_limit} allows only {allowed} {what}; \
                 raise the limit (LimitNOFILE= in systemd, ulimit -Hn) or lower the setting"
            );
        }
    };
    let count = workers::count(config.workers, file_limit);
    warn_if_lowered("workers", config.workers, count, "workers");
    config.workers = count;
    let Limits { max_connections, max_watchers, .. } = &mut config.limits;
    let descriptors = workers::connections(count, file_limit);
    warn_if_lowered("limits.max_connections", *max_connections, descriptors, "connections");
    let follow_memory = |key: &str, limit: &mut usize, bytes_each: u64| {
        if !config.origins.contains_key(key) {
            *limit = (*limit).max((memory_bytes.unwrap_or(0) / bytes_each) as usize);
        }
    };
    follow_memory("limits.max_connections", max_connections, MEMORY_PER_CONNECTION_BYTES);
    follow_memory("limits.max_watchers", max_watchers, MEMORY_PER_WATCH_BYTES);
    log::info!(
        "allowing {} connections and {max_watchers} watches",
        descriptors.min(*max_connections)
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unset_limits_grow_with_the_memory() {
        let fitted = |mut config: Config, gib: u64| {
            fit(&mut config, 1 << 20, Some(gib << 30));
            (config.limits.max_connections, config.limits.max_watchers)
        };
        let mut config = Config::default();
        assert_eq!(fitted(config.clone(), 0), (10_000, 65_536));
        assert_eq!(fitted(config.clone(), 8), (32_768, 1_048_576));
        config.origins.insert("limits.max_watchers", "--set".into());
        assert_eq!(fitted(config, 8), (32_768, 65_536));
    }
}
