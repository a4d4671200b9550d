//! The resources of this process and of its machine.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::metrics::{Sample, Sampler};
use crate::platform;
use conure_storage::storage::disk::Disk;

/// Creates a sampler of process metrics and free disk space. The current time is recorded as the process start time.
pub fn sampler(disk: Arc<dyn Disk>) -> Sampler {
    let started = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    Box::new(move || Sample {
        start_time_seconds: Some(started.as_secs_f64()),
        disk_free_bytes: disk.free_bytes().ok(),
        ..platform::process_sample()
    })
}

/// Returns the name of this machine.
pub fn hostname() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Returns the memory that this process may use: that of the machine, or the lowest limit of its cgroups.
pub fn memory_bytes() -> Option<u64> {
    platform::memory_bytes()
}

/// Makes the process exit with a remedy if a thread or a file descriptor is refused. Several libraries panic then.
pub fn explain_exhausted_limits(program: &'static str) {
    let report_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let Some(remedy) = panic.payload_as_str().and_then(remedy_for) else {
            return report_panic(panic);
        };
        super::log_output::flush();
        let _ = writeln!(io::stderr(), "{program}: {remedy}");
        std::process::exit(1);
    }));
}

fn remedy_for(panic: &str) -> Option<&'static str> {
    if panic.contains("Too many open files") || panic.contains("No file descriptors available") {
        return Some(
            "too many open files; raise the limit (ulimit -n, or LimitNOFILE= in systemd)",
        );
    }
    (panic.contains("Resource temporarily unavailable") && !panic.starts_with("failed printing")).then_some(
        "cannot start a thread; raise the limit on processes (ulimit -u, TasksMax= in systemd, or the container's limit on PIDs)",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_of_own_process_is_plausible() {
        let sample = platform::process_sample();
        assert!(sample.resident_bytes.is_some_and(|bytes| bytes > 100_000), "{sample:?}");
        assert!(sample.virtual_bytes >= sample.resident_bytes, "{sample:?}");
        let counts_threads = cfg!(all(target_os = "linux", not(feature = "portable")));
        assert_eq!(sample.threads >= Some(1), counts_threads, "{sample:?}");
        assert!(sample.open_fds.is_some_and(|fds| fds >= 3), "{sample:?}");
        assert!(sample.max_fds >= sample.open_fds, "{sample:?}");
        assert!(sample.cpu_seconds.is_some_and(|seconds| seconds >= 0.0), "{sample:?}");
    }
}
