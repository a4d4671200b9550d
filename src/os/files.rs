//! The file descriptor limit of this process, and the share of it for client connections.
//!
//! A node stops if it cannot open its next log file. Client connections therefore get only the descriptors that remain
//! after those that the node needs itself.

use rustix::process::{Resource, getrlimit};

use conure_node::actors::peer::listener::{MAX_CONNECTIONS, MAX_HANDSHAKES};

/// The descriptors reserved for the store, the log and its spare files, checkpoints, snapshots, threads and listeners.
/// An idle node has 50 open.
const RESERVED_FILES: u64 = 80;

/// The descriptors reserved for peer connections in both directions. If the limit is small, peers get at most a quarter
/// of what remains after `RESERVED_FILES`.
const PEER_FILES: u64 = (MAX_CONNECTIONS + MAX_HANDSHAKES) as u64;

/// Raises the soft limit, which is initially 1024 for most services and 256 on macOS, as far as permitted. Returns the result.
pub fn raise() -> u64 {
    // If the call fails, the previous limit stays in effect.
    let _ = rlimit::increase_nofile_limit(u64::MAX);
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Returns how many client connections fit within a limit of `files` descriptors.
pub fn connections(files: u64) -> usize {
    let unreserved = files.saturating_sub(RESERVED_FILES);
    let clients = unreserved - PEER_FILES.min(unreserved / 4);
    usize::try_from(clients).unwrap_or(usize::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_remaining_descriptors() {
        assert_eq!(connections(65_536), 65_536 - 80 - 320);
        assert_eq!(connections(1_024), 944 - 236);
        assert_eq!(connections(128), 36);
        assert_eq!(connections(10), 1);
    }
}
