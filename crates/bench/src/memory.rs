//! The memory use of this process, as the kernel reports it.

use std::fs;
use std::io;
use std::path::Path;

use crate::error::BenchError;

/// Returns the current resident set size.
pub fn resident_bytes() -> Result<u64, BenchError> {
    status_bytes("VmRSS:")
}

/// Returns the peak resident set size since [`reset_peak`].
pub fn peak_bytes() -> Result<u64, BenchError> {
    status_bytes("VmHWM:")
}

/// Resets the peak to the current resident set size.
pub fn reset_peak() -> Result<(), BenchError> {
    let path = Path::new("/proc/self/clear_refs");
    fs::write(path, "5").map_err(BenchError::io("write to", path))
}

fn status_bytes(name: &str) -> Result<u64, BenchError> {
    let path = Path::new("/proc/self/status");
    let text = fs::read_to_string(path).map_err(BenchError::io("read", path))?;
    parse(&text, name)
        .ok_or_else(|| io::Error::other(format!("missing `{name}` line with a value in kB")))
        .map_err(BenchError::io("parse", path))
}

/// Parses the field `name` of a process's `status` file, in bytes.
pub fn parse(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    let kib: u64 = line.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(kib * 1024)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    const LARGE_BYTES: usize = 64 << 20;

    /// Uses and releases memory on a thread's stack, which is unmapped when the thread exits. The allocator would
    /// retain freed heap memory for a while.
    fn allocate_and_release() {
        let thread = std::thread::Builder::new().stack_size(4 * LARGE_BYTES);
        let fill = || std::hint::black_box(&mut [1_u8; LARGE_BYTES])[0];
        thread.spawn(fill).unwrap().join().unwrap();
    }

    #[test]
    fn peak_covers_only_the_time_since_reset() {
        // Other tests use and release memory in this process, so this one runs again in its own.
        const IS_ALONE: &str = "CONURE_BENCH_TEST_IS_ALONE";
        if std::env::var_os(IS_ALONE).is_none() {
            let output = std::process::Command::new(std::env::current_exe().unwrap())
                .args(["--exact", "memory::tests::peak_covers_only_the_time_since_reset"])
                .env(IS_ALONE, "1")
                .output()
                .unwrap();
            let report = String::from_utf8_lossy(&output.stdout);
            assert!(output.status.success() && report.contains("1 passed"), "{report}");
            return;
        }
        assert_eq!(parse("VmHWM:\t  12 kB\nVmRSS:\t   7 kB\n", "VmRSS:"), Some(7 * 1024));
        assert_eq!(parse("VmHWM:\t  12 kB\n", "VmRSS:"), None);

        allocate_and_release();
        let before = peak_bytes().unwrap();
        reset_peak().unwrap();
        let after = peak_bytes().unwrap();
        assert!(
            before >= after + LARGE_BYTES as u64 / 2,
            "peak before the reset: {before}, after: {after}"
        );
        allocate_and_release();
        assert!(peak_bytes().unwrap() >= after + LARGE_BYTES as u64 / 2);
    }
}
