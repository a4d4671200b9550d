//! The adaptation of a node's limits to the memory and the open file limit of its process.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use conure_base::config::{Config, Limits};
use conure_base::memory::{Demand, MemoryPlan};
use conuredb::metrics::{Limit, Metrics};
use conuredb::os::process;
use tokio::time::sleep;

use crate::workers;

/// The memory of the process for each connection that it allows by default: three to four times what one with two streams
/// takes.
const MEMORY_PER_CONNECTION_BYTES: u64 = 256 << 10;

/// The same for a watch.
const MEMORY_PER_WATCH_BYTES: u64 = 8 << 10;

/// The memory of the process for each worker that it starts by default. A worker may hold a few large values outside the budgets.
const MEMORY_PER_WORKER_BYTES: u64 = 128 << 20;

/// The least memory that a node plans for because of a request. A smaller request is a hint to the scheduler, and no size.
const MIN_REQUEST_BYTES: u64 = 256 << 20;

/// The interval at which the limit of the process is read again.
const LIMIT_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The memory that the process may use. It is read once, so that all parts of a node get the same plan.
static TOTAL_BYTES: LazyLock<Option<u64>> = LazyLock::new(process::memory_bytes);

/// Returns the division of the process's memory under these settings.
pub fn memory_plan(config: &Config) -> MemoryPlan {
    let configured =
        |key: &str, limit: usize| if config.origins.contains_key(key) { limit } else { 0 };
    let mut demand = Demand::default();
    demand.has_companion = config.eventual;
    demand.cache_bytes = Some(config.storage.cache_bytes as u64).filter(|bytes| *bytes > 0);
    demand.connections = configured("limits.max_connections", config.limits.max_connections);
    (demand.serves_etcd, demand.has_tls) = (config.etcd_addr.is_some(), config.has_tls());
    demand.watches = configured("limits.max_watchers", config.limits.max_watchers);
    let total_bytes = match (config.memory_bytes, config.memory_request_bytes) {
        (0, 0) => *TOTAL_BYTES,
        (0, request_bytes) => {
            let needed_bytes = sufficient_bytes(request_bytes, demand, config);
            Some(needed_bytes.min(TOTAL_BYTES.unwrap_or(u64::MAX)))
        }
        (configured_bytes, _) => Some(configured_bytes),
    };
    MemoryPlan::new(total_bytes, demand)
}

/// Returns a request, raised until the settings fit into it.
fn sufficient_bytes(request_bytes: u64, demand: Demand, config: &Config) -> u64 {
    let mut total_bytes = request_bytes.max(MIN_REQUEST_BYTES);
    loop {
        let plan = MemoryPlan::new(Some(total_bytes), demand);
        let minimum_bytes = plan.minimum_bytes(config.limits.max_value_bytes);
        let needed_bytes = plan.planned_bytes().max(minimum_bytes);
        if needed_bytes <= total_bytes {
            return total_bytes;
        }
        total_bytes = needed_bytes.checked_next_multiple_of(16 << 20).unwrap_or(u64::MAX);
    }
}

/// Reports, for as long as it lasts, that the limit of the process has fallen below what the node has planned for.
pub async fn monitor_limit(planned_bytes: u64, metrics: Arc<Metrics>) {
    let assumed_bytes = planned_bytes.min(TOTAL_BYTES.unwrap_or(u64::MAX));
    let mut reported_bytes = None;
    loop {
        sleep(LIMIT_CHECK_INTERVAL).await;
        let Some(limit_bytes) = process::memory_bytes().filter(|it| *it < assumed_bytes) else {
            continue;
        };
        if reported_bytes.replace(limit_bytes) != Some(limit_bytes) {
            let [limit_mib, assumed_mib] = [limit_bytes, assumed_bytes].map(|bytes| bytes >> 20);
            log::warn!(
                "the memory limit has fallen to {limit_mib} MiB, but this node plans for {assumed_mib} MiB"
            );
        }
        metrics.limit_reached(Limit::LoweredMemory);
    }
}

/// Returns a warning if clients could make the node exceed its memory.
pub fn memory_warning(config: &Config) -> Option<String> {
    let plan = memory_plan(config);
    let (total_mib, minimum_bytes) =
        (plan.total_bytes() >> 20, plan.minimum_bytes(config.limits.max_value_bytes));
    if plan.total_bytes() < minimum_bytes {
        return Some(format!(
            "this process may use {total_mib} MiB of memory, less than the minimum of {} MiB for its settings, so the kernel \
             may kill it under load; give it more memory, or lower limits.max_value_bytes",
            minimum_bytes.div_ceil(1 << 20)
        ));
    }
    (plan.planned_bytes() > plan.total_bytes()).then(|| {
        format!(
            "the settings allow {} MiB of memory, but this process may use only {total_mib} MiB, so the kernel may kill it \
             under load; give it more memory, or lower storage.cache_bytes, limits.max_connections or limits.max_watchers",
            plan.planned_bytes().div_ceil(1 << 20)
        )
    })
}

/// Chooses the number of workers, and raises the limits that were not set as far as the memory allows. Warns about
/// settings that the open file limit does not allow.
pub fn fit(config: &mut Config, file_limit: u64) {
    let plan = memory_plan(config);
    log::info!("dividing the memory of {plan}");
    memory_warning(config).into_iter().for_each(|warning| log::warn!("{warning}"));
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
    let affordable = (plan.total_bytes() / MEMORY_PER_WORKER_BYTES) as usize;
    let count =
        if config.workers == 0 { count.min(affordable.max(workers::MIN_DEFAULT)) } else { count };
    config.workers = count;
    let Limits { max_connections, max_watchers, .. } = &mut config.limits;
    let descriptors = workers::connections(count, file_limit);
    warn_if_lowered("limits.max_connections", *max_connections, descriptors, "connections");
    let follow_memory = |key: &str, limit: &mut usize, bytes_each: u64| {
        if !config.origins.contains_key(key) {
            *limit = (*limit).max((plan.total_bytes() / bytes_each) as usize);
        }
    };
    follow_memory("limits.max_connections", max_connections, MEMORY_PER_CONNECTION_BYTES);
    follow_memory("limits.max_watchers", max_watchers, MEMORY_PER_WATCH_BYTES);
    log::info!(
        "allowing {} connections and {} watches",
        descriptors.min(*max_connections).min(plan.connections()),
        plan.watches().min(*max_watchers)
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unset_limits_grow_with_the_memory() {
        let fitted = |mut config: Config, gib: u64| {
            config.memory_bytes = gib << 30;
            fit(&mut config, 1 << 20);
            (config.limits.max_connections, config.limits.max_watchers)
        };
        let mut config = Config::default();
        assert_eq!(fitted(config.clone(), 1), (10_000, 131_072));
        assert_eq!(fitted(config.clone(), 8), (32_768, 1_048_576));
        config.origins.insert("limits.max_watchers", "--set".into());
        assert_eq!(fitted(config, 8), (32_768, 65_536));
    }

    #[test]
    fn request_is_raised_to_what_the_settings_need() {
        let planned_mib = |request_mib: u64, change: fn(&mut Config)| {
            let mut config =
                Config { memory_request_bytes: request_mib << 20, ..Config::default() };
            change(&mut config);
            assert_eq!(memory_warning(&config), None);
            memory_plan(&config).total_bytes() >> 20
        };
        assert_eq!([32, 256, 300].map(|mib| planned_mib(mib, |_| ())), [256, 256, 300]);
        assert_eq!(planned_mib(256, |it| it.limits.max_value_bytes = 32 << 20), 640);
        assert_eq!(planned_mib(256, |it| it.eventual = true), 384);
        assert!((500..1_000).contains(&planned_mib(256, |it| it.storage.cache_bytes = 256 << 20)));
        assert_eq!(planned_mib(256, |it| it.memory_bytes = 1 << 30), 1_024);
    }
}
