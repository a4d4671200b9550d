//! Turning encryption on, rotating the key and turning encryption off, which are one operation: each file that is not
//! under the current key is copied, synced and renamed. After a crash, the next start copies the remaining files.
//!
//! The identity file says "encrypted" from before the first file is until after the last one no longer is. A release
//! without encryption therefore refuses the directory, instead of taking it for corrupt and replacing it.

use std::io;
use std::sync::Arc;

use super::disk::{EncryptedDisk, Header};
use super::keys::Keyring;
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::disk::Disk;
use crate::storage::identity::{self, Identity};
use crate::storage::node_file::{NodeFile, REKEY_SUFFIX};

const COPY_BYTES: u64 = 1 << 20;

/// The changes that bring a data directory under the current key.
pub struct Rekey {
    disk: Arc<dyn Disk>,
    keys: Keyring,
    /// The files to copy, with their lengths.
    outdated: Vec<(String, u64)>,
    /// Spares and temporary files that are not worth copying.
    leftovers: Vec<String>,
}

impl Rekey {
    /// Checks that `keys` open every file. Changes nothing.
    pub fn plan(disk: Arc<dyn Disk>, keys: &Keyring) -> io::Result<Rekey> {
        let (mut outdated, mut leftovers) = (Vec::new(), Vec::new());
        let is_affected = keys.is_configured() || identity::says_encrypted(&*disk);
        let names = if is_affected { disk.list()? } else { Vec::new() };
        let is_encrypted =
            |name: &String| NodeFile::from_any_name(name).is_some_and(NodeFile::is_encrypted);
        for name in names.into_iter().filter(is_encrypted) {
            let file = disk.open(&name)?;
            let key_id = Header::read(&*file).map(|header| Some(header?.key_id));
            if !NodeFile::from_name(&name).is_some_and(NodeFile::is_irreplaceable) {
                if name.ends_with(REKEY_SUFFIX) || key_id.ok() != Some(keys.current_id()) {
                    leftovers.push(name);
                }
                continue;
            }
            let path = disk.locate(&name);
            let key_id = key_id.map_err(|error| io::Error::other(format!("{path}: {error}")))?;
            if let Some(Err(missing)) = key_id.map(|id| keys.find(id)) {
                if planted(PlantedBug::WrongKeyIsCorruption) {
                    leftovers.push(name);
                    continue;
                }
                return Err(io::Error::other(format!("{path} is {missing}")));
            }
            if key_id != keys.current_id() {
                outdated.push((name, file.len()?));
            }
        }
        Ok(Rekey { disk, keys: keys.clone(), outdated, leftovers })
    }

    /// Returns the number of bytes to copy.
    pub fn bytes(&self) -> u64 {
        self.outdated.iter().map(|(_, bytes)| bytes).sum()
    }

    /// Returns a disk that reads the directory as it is.
    pub fn reader(&self) -> Arc<dyn Disk> {
        match self.keys.is_configured() {
            true => Arc::new(EncryptedDisk::new(self.disk.clone(), self.keys.clone())),
            false => self.disk.clone(),
        }
    }

    /// Makes the changes, and returns the disk on which the node runs.
    pub fn run(self) -> io::Result<Arc<dyn Disk>> {
        let target = EncryptedDisk::wrap(self.disk.clone(), &self.keys);
        if !self.keys.is_configured() {
            return Ok(target);
        }
        let source = self.reader();
        let identity = Identity::load(&source).map_err(io::Error::other)?;
        // A plain disk refuses the identity of an encrypted directory.
        let is_identity_outdated = match target.is_encrypted() {
            true => !identity::says_encrypted(&*self.disk),
            false => Identity::load(&self.disk).is_err(),
        };
        let identity = identity.filter(|_| is_identity_outdated);
        let update_identity =
            || identity.iter().try_for_each(|it| it.store(&target)).map_err(io::Error::other);
        self.leftovers.iter().try_for_each(|name| self.disk.remove(name))?;
        // An interrupted run may have renamed files without making that durable.
        self.disk.sync_dir()?;
        self.check_space()?;
        if target.is_encrypted() {
            update_identity()?;
        }
        for (name, _) in &self.outdated {
            let copy_name = format!("{name}{REKEY_SUFFIX}");
            copy(&*source, name, &*target, &copy_name)
                .inspect_err(|_| drop(self.disk.remove(&copy_name)))?;
            self.disk.rename(&copy_name, name)?;
            self.disk.sync_dir()?;
        }
        if !target.is_encrypted() {
            update_identity()?;
        }
        Ok(target)
    }

    fn check_space(&self) -> io::Result<()> {
        let Some((name, needed)) = self.outdated.iter().max_by_key(|(_, bytes)| bytes) else {
            return Ok(());
        };
        let free = self.disk.free_bytes()?;
        if free > *needed {
            return Ok(());
        }
        let message = format!(
            "changing the encryption of {} needs {needed} free bytes, but the disk has {free}; free some space, or \
             empty the data directory and let the node rejoin its cluster",
            self.disk.locate(name)
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, message))
    }
}

fn copy(source: &dyn Disk, from: &str, target: &dyn Disk, to: &str) -> io::Result<()> {
    let (from, to) = (source.open(from)?, target.open(to)?);
    let len = from.len()?;
    let mut buffer = vec![0; COPY_BYTES.min(len) as usize];
    for offset in (0..len).step_by(COPY_BYTES as usize) {
        let chunk = &mut buffer[..COPY_BYTES.min(len - offset) as usize];
        from.read_at(offset, chunk)?;
        to.write_at(offset, chunk)?;
    }
    to.sync_data()
}
