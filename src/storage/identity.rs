//! The `identity` file of a data directory.
//!
//! It holds the state that must persist from the first start and is not part of any log: the node's name, its
//! incarnation ([`NodeId`], chosen at random whenever the node starts with an empty or wiped directory), its cluster,
//! and its status in that cluster. The file is at most [`MAX_BYTES`] long. It is written in full to `identity.new`,
//! synced and renamed, so a crash leaves either the old or the new version.
//!
//! Discarding an incarnation (to join another cluster, or to rejoin after a removal) changes several files.
//! [`Standing::Resetting`] is written first and cleared last. A node that finds this status when it opens the directory
//! wipes the other files again. See docs/FORMAT.md, "identity".

use std::io;
use std::sync::Arc;

use super::disk::{Disk, replace_file};
use crate::types::{ClusterId, IDENTITY_FILE, MAX_NODE_NAME_BYTES, NodeId};

/// Name of the file.
pub const FILE: &str = IDENTITY_FILE;
pub(super) const NEW_FILE: &str = "identity.new";

const MAGIC: [u8; 8] = *b"CONUREID";
pub(super) const VERSION: u8 = 1;
/// The format version for an eventually consistent store.
const EVENTUAL_VERSION: u8 = 2;
/// Added to either version while the directory may contain encrypted files.
const ENCRYPTED_INCREMENT: u8 = 2;
pub(super) const NEWEST_VERSION: u8 = EVENTUAL_VERSION + ENCRYPTED_INCREMENT;
/// The size of all fields except the name: magic, version, status, name length, cluster id, node id and checksum.
const FIXED_BYTES: usize = 8 + 1 + 1 + 2 + 16 + 8 + 4;
/// Maximum size of the file.
pub const MAX_BYTES: u64 = (FIXED_BYTES + MAX_NODE_NAME_BYTES) as u64;

/// The node's membership status in its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// Belongs to no cluster yet, or was invited into one by its leader.
    Invited = 0,
    /// The bootstrap node: it created the cluster, and may have to complete the bootstrap after a crash.
    Founder = 1,
    /// Was removed from the cluster and no longer serves requests.
    Removed = 2,
    /// Is discarding its previous incarnation; all other files must be wiped.
    Resetting = 3,
    /// A backup is being restored here and may be incomplete; no node may run on the directory.
    Restoring = 4,
    /// Is an outdated copy: it lacks entries that its incarnation has acknowledged, or another node runs as that incarnation. It no
    /// longer participates in consensus.
    LogRegressed = 5,
    /// Found that its data is corrupt and cannot continue. It waits to be replaced by a new incarnation.
    Damaged = 6,
    /// Has entries that contradict those of its cluster's leader. It no longer participates, and never discards its files.
    Diverged = 7,
}

impl Standing {
    /// Returns whether a node with this status may participate in consensus.
    pub fn takes_part(self) -> bool {
        !matches!(
            self,
            Standing::Removed | Standing::LogRegressed | Standing::Damaged | Standing::Diverged
        )
    }
}

/// The content of the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    pub name: String,
    pub node_id: NodeId,
    pub cluster_id: ClusterId,
    pub standing: Standing,
    /// Whether the store is eventually consistent (a KVS node). The file then has a newer format version, so that
    /// releases that do not support KVS nodes reject it.
    pub is_eventual: bool,
}

/// An error in reading or writing the identity.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error("{file}: {source}")]
    Io { file: String, source: io::Error },
    /// The file is corrupt.
    #[error(
        "corrupt identity file: {file} is damaged ({what}); move the data directory away and let this node \
         rejoin its cluster with an empty one, or restore a backup if it is the only node"
    )]
    Damaged { file: String, what: &'static str },
    #[error(
        "{file} has format version {found}, but this release reads only up to version {NEWEST_VERSION}; run \
         the newer release"
    )]
    Version { file: String, found: u8 },
    #[error(
        "{file} belongs to node \"{stored}\", but this node is configured as \"{configured}\"; set node_id to \
         \"{stored}\", or give this node its own data directory"
    )]
    OtherNode { file: String, stored: String, configured: String },
    /// The directory belongs to a KVS node but was opened as a Raft node, or the reverse.
    #[error(
        "{directory} holds {}; change the command, or give this node its own data directory",
        if *.is_eventual { "a KVS node, which must be started with `conure-db kvs`, not `conure-db`" }
        else { "a node of a Raft cluster, which must be started with `conure-db`, not `conure-db kvs`" }
    )]
    OtherKind { directory: String, is_eventual: bool },
    #[error(
        "{file}: a restore into this directory did not finish; run `conure-db restore` again, or empty the directory"
    )]
    HalfRestored { file: String },
}

impl Identity {
    /// Reads the identity of a data directory. Returns `None` if it has none.
    pub fn load(disk: &Arc<dyn Disk>) -> Result<Option<Identity>, IdentityError> {
        let file = disk.locate(FILE);
        let io = |source| IdentityError::Io { file: file.clone(), source };
        if !disk.list().map_err(io)?.iter().any(|name| name == FILE) {
            return Ok(None);
        }
        let handle = disk.open(FILE).map_err(io)?;
        let len = handle.len().map_err(io)?;
        if len > MAX_BYTES {
            return Err(IdentityError::Damaged { file, what: "too long" });
        }
        let mut bytes = vec![0; len as usize];
        handle.read_at(0, &mut bytes).map_err(io)?;
        let identity = decode(&bytes, &file)?;
        if bytes[MAGIC.len()] > EVENTUAL_VERSION && !disk.is_encrypted() {
            let message = "the data directory is encrypted; pass --encryption-key-file or --encryption-key-command";
            return Err(io(io::Error::other(message)));
        }
        Ok(Some(identity))
    }

    /// Decodes the contents of an identity file. Returns `None` if they are invalid.
    pub fn from_bytes(bytes: &[u8]) -> Option<Identity> {
        decode(bytes, FILE).ok()
    }

    /// Replaces the identity, durably.
    pub fn store(&self, disk: &Arc<dyn Disk>) -> Result<(), IdentityError> {
        let bytes = encode(self, disk.is_encrypted());
        replace_file(&**disk, FILE, |file| file.write_at(0, &bytes))
            .map_err(|source| IdentityError::Io { file: disk.locate(FILE), source })
    }
}

/// Returns whether the identity file has the version of an encrypted directory. [`Identity::load`] reports any errors.
pub(super) fn says_encrypted(disk: &dyn Disk) -> bool {
    let mut version = [0];
    disk.list().is_ok_and(|names| names.iter().any(|name| name == FILE))
        && disk.open(FILE).and_then(|file| file.read_at(MAGIC.len() as u64, &mut version)).is_ok()
        && version[0] > EVENTUAL_VERSION
}

fn encode(identity: &Identity, is_encrypted: bool) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(FIXED_BYTES + identity.name.len());
    bytes.extend(MAGIC);
    let version = if identity.is_eventual { EVENTUAL_VERSION } else { VERSION };
    bytes.push(if is_encrypted { version + ENCRYPTED_INCREMENT } else { version });
    bytes.push(identity.standing as u8);
    bytes.extend((identity.name.len() as u16).to_le_bytes());
    bytes.extend(identity.cluster_id.0.to_le_bytes());
    bytes.extend(identity.node_id.to_le_bytes());
    bytes.extend(identity.name.as_bytes());
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

fn decode(bytes: &[u8], file: &str) -> Result<Identity, IdentityError> {
    let corrupt = |what| IdentityError::Damaged { file: file.into(), what };
    let field = |range: std::ops::Range<usize>| bytes.get(range).ok_or(corrupt("too short"));
    if field(0..8)? != MAGIC {
        return Err(corrupt("not an identity file"));
    }
    let version = field(8..9)?[0];
    if !(VERSION..=NEWEST_VERSION).contains(&version) {
        return Err(IdentityError::Version { file: file.into(), found: version });
    }
    let (content, checksum) =
        bytes.split_at_checked(bytes.len().wrapping_sub(4)).ok_or(corrupt("too short"))?;
    if crc32fast::hash(content).to_le_bytes() != checksum {
        return Err(corrupt("checksum mismatch"));
    }
    let status = match field(9..10)?[0] {
        0 => Standing::Invited,
        1 => Standing::Founder,
        2 => Standing::Removed,
        3 => Standing::Resetting,
        4 => Standing::Restoring,
        5 => Standing::LogRegressed,
        6 => Standing::Damaged,
        7 => Standing::Diverged,
        _ => return Err(corrupt("unknown node status")),
    };
    let name_len = u16::from_le_bytes(array(field(10..12)?)) as usize;
    if content.len() != FIXED_BYTES - 4 + name_len {
        return Err(corrupt("length mismatch"));
    }
    let name = String::from_utf8(field(36..36 + name_len)?.to_vec())
        .map_err(|_| corrupt("invalid node name"))?;
    Ok(Identity {
        name,
        node_id: u64::from_le_bytes(array(field(28..36)?)),
        cluster_id: ClusterId(u128::from_le_bytes(array(field(12..28)?))),
        standing: status,
        is_eventual: [EVENTUAL_VERSION, NEWEST_VERSION].contains(&version),
    })
}

/// Converts a slice of exactly `N` bytes to an array.
fn array<const N: usize>(bytes: &[u8]) -> [u8; N] {
    bytes.try_into().expect("the caller passes a slice of exactly N bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity() -> Identity {
        Identity {
            name: "node-ü".into(),
            node_id: 0x0123_4567_89ab_cdef,
            cluster_id: ClusterId(u128::MAX - 5),
            standing: Standing::Founder,
            is_eventual: false,
        }
    }

    #[test]
    fn identity_round_trips() {
        let eventual = Identity { is_eventual: true, ..identity() };
        for identity in [identity(), eventual] {
            for is_encrypted in [false, true] {
                assert_eq!(decode(&encode(&identity, is_encrypted), "f").unwrap(), identity);
            }
        }
    }

    #[test]
    fn every_flipped_bit_and_truncation_is_detected() {
        let bytes = encode(&identity(), false);
        for bit in 0..bytes.len() * 8 {
            let mut corrupt = bytes.clone();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&corrupt, "f").is_err(), "bit {bit}");
        }
        for len in 0..bytes.len() {
            assert!(decode(&bytes[..len], "f").is_err(), "truncated at {len}");
        }
    }
}
