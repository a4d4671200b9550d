//! The counters of a procedure. Those of the network and the disk are the machine's, so it should be otherwise idle.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use super::site::Site;
use crate::cluster::error::ClusterError;
use crate::cluster::process::{DiskStatistics, own_read_bytes};

/// The resource usage of a procedure.
pub struct Usage {
    pub elapsed: Duration,
    /// The bytes that all processes have read from files, including cached ones.
    pub read_bytes: u64,
    /// The traffic on the loopback interface, and the uploads to the backup.
    pub sent_bytes: u64,
    /// `None` if the files are not on a block device.
    pub disk_requests: Option<u64>,
    /// The largest resident set of one process.
    pub peak_bytes: u64,
    pub work_ratio: Option<f64>,
}

/// The counters at the start of a procedure.
pub struct Meter {
    started: Instant,
    read_bytes: u64,
    sent_bytes: u64,
    disk_requests: Option<u64>,
}

impl Meter {
    /// Empties the kernel's cache of the site's files, so that a small store has no advantage, and starts to count.
    pub fn start(site: &mut Site) -> Result<Meter, ClusterError> {
        evict(&site.dir).map_err(ClusterError::io("empty the page cache"))?;
        site.reset_peak()?;
        Meter::read(site)
    }

    /// Returns the traffic on the loopback interface since the start.
    pub fn sent_bytes(&self) -> Result<u64, ClusterError> {
        Ok(loopback_bytes()? - self.sent_bytes)
    }

    pub fn finish(self, site: &mut Site) -> Result<Usage, ClusterError> {
        let end = Meter::read(site)?;
        Ok(Usage {
            elapsed: self.started.elapsed(),
            read_bytes: end.read_bytes - self.read_bytes,
            sent_bytes: end.sent_bytes - self.sent_bytes,
            disk_requests: end
                .disk_requests
                .zip(self.disk_requests)
                .map(|(end, start)| end - start),
            peak_bytes: site.peak_bytes(),
            work_ratio: None,
        })
    }

    fn read(site: &Site) -> Result<Meter, ClusterError> {
        Ok(Meter {
            started: Instant::now(),
            read_bytes: own_read_bytes()? + site.read_bytes()?,
            sent_bytes: loopback_bytes()?,
            disk_requests: DiskStatistics::of(&site.dir).map(|disk| disk.requests),
        })
    }
}

fn loopback_bytes() -> Result<u64, ClusterError> {
    let devices = fs::read_to_string("/proc/net/dev");
    let devices = devices.map_err(ClusterError::io("read the network's statistics from /proc"))?;
    let counters = devices.lines().find_map(|line| line.trim_start().strip_prefix("lo:"));
    Ok(counters.and_then(|line| line.split_whitespace().next()?.parse().ok()).unwrap_or(0))
}

/// Writes the files under `dir` to the disk, and drops them from the page cache.
fn evict(dir: &Path) -> std::io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            evict(&path)?;
        // A running node may have removed the file.
        } else if let Ok(file) = fs::File::open(&path) {
            file.sync_data()?;
            #[cfg(target_os = "linux")]
            rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
        }
    }
    Ok(())
}
