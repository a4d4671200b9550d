//! The resources of this process, from `/proc` and its cgroups.

use std::fs;

use super::cgroup;
use crate::metrics::Sample;

/// Reads the process metrics from `/proc`. Any that are unavailable are `None`.
pub fn process_sample() -> Sample {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let limits = fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let bytes = |name| number_after(&status, name).map(|kib| kib * 1024);
    Sample {
        cpu_seconds: cpu_seconds(&stat),
        resident_bytes: bytes("VmRSS:"),
        virtual_bytes: bytes("VmSize:"),
        threads: number_after(&status, "Threads:"),
        max_fds: number_after(&limits, "Max open files"),
        // Exclude the descriptor of the directory being read.
        open_fds: fs::read_dir("/proc/self/fd")
            .ok()
            .map(|fds| fds.count().saturating_sub(1) as u64),
        ..Sample::default()
    }
}

/// Returns the memory of the machine, or the lowest limit of this process's cgroups.
pub fn memory_bytes() -> Option<u64> {
    // Not from `/proc/meminfo`, which the systemd unit hides with `ProcSubset=pid`.
    let info = rustix::system::sysinfo();
    #[allow(clippy::useless_conversion, reason = "it has 32 bits on some targets")]
    let machine = u64::from(info.totalram).saturating_mul(u64::from(info.mem_unit));
    let cgroup = cgroup::memory_limit(|path| fs::read_to_string(path).ok());
    [Some(machine), cgroup].into_iter().flatten().filter(|bytes| *bytes > 0).min()
}

/// The clock ticks per second in `/proc` (`USER_HZ`), which do not depend on the kernel's internal tick rate.
const TICKS_PER_SECOND: f64 = 100.0;

/// Returns user plus system CPU time: fields 14 and 15 of `/proc/self/stat`. Field 2 is the process name in
/// parentheses, which may contain any bytes.
fn cpu_seconds(stat: &str) -> Option<f64> {
    let (_, after_name) = stat.rsplit_once(')')?;
    let mut ticks =
        after_name.split_whitespace().skip(11).map_while(|word| word.parse::<u64>().ok());
    Some((ticks.next()? + ticks.next()?) as f64 / TICKS_PER_SECOND)
}

/// Returns the number that follows `name` at the beginning of a line.
fn number_after(text: &str, name: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    rest.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_parses_names_with_parentheses() {
        let stat = "7 (a) b (c) S 1 7 7 0 -1 4194560 1 2 3 4 250 50 8 9 20 0";
        assert_eq!(cpu_seconds(stat), Some(3.0));
        assert_eq!(cpu_seconds("7 (a) S"), None);
    }
}
