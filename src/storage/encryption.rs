//! Encryption at rest. docs/design/backup.md explains the choice of algorithms, and docs/FORMAT.md has the formats.
//!
//! ```text
//! keys      the operator's keys, and their ids
//! xts       AES-256-XTS, for files that are overwritten in place
//! disk      a disk that encrypts the store and the log
//! rekey     rewrites a data directory under the current key, or in plaintext
//! object    compression, AES-256-GCM and a checksum, for data that is written once
//! stream    an encrypted backup file: a sequence of objects
//! ```

mod disk;
mod keys;
pub mod object;
mod rekey;
pub mod stream;
#[cfg(test)]
mod tests;
mod xts;

pub use self::disk::EncryptedDisk;
pub use self::keys::{KeyId, Keyring, MissingKey, Salt};
pub use self::rekey::Rekey;
pub use self::xts::BLOCK_BYTES;
