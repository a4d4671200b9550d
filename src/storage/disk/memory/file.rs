//! An open file of a memory disk.

use std::io;

use super::names::Inode;
use super::{Calls, Fault, MemDisk, State, image, storage_full};
use crate::storage::disk::DiskFile;

pub(super) struct MemFile {
    pub(super) disk: MemDisk,
    pub(super) name: String,
    pub(super) inode: Inode,
}

impl MemFile {
    /// Extends the file to `len` if it is shorter. Fails if the disk lacks the space.
    fn grow(&self, state: &State, len: u64) -> io::Result<()> {
        let free_bytes = state.free_bytes();
        let mut file = image(&self.inode);
        if len.saturating_sub(file.len()) > free_bytes {
            return Err(storage_full(&self.name));
        }
        if len > file.len() {
            file.set_len(len);
        }
        Ok(())
    }
}

impl DiskFile for MemFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        let _state = self.disk.begin_call(Calls::Read, &self.name)?;
        let file = image(&self.inode);
        let start = offset.min(file.len()) as usize;
        let Some(content) = file.live()[start..].get(..buf.len()) else {
            let message = format!("{}: read past the end of the file", self.name);
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, message));
        };
        buf.copy_from_slice(content);
        Ok(())
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let (state, fault) = self.disk.begin_call_or_fault(Calls::Write, &self.name)?;
        let free_bytes = state.free_bytes();
        let mut file = image(&self.inode);
        let prefix = |len: usize| &data[..len - len % state.write_unit];
        if let Some(fault) = fault {
            file.write(offset, prefix(data.len() / 2));
            return Err(fault.error(&self.name));
        }
        let free_bytes = free_bytes
            .checked_sub(file.hole_bytes(offset..offset + data.len() as u64))
            .ok_or_else(|| storage_full(&self.name))?;
        let available = match state.copies_on_write {
            true => free_bytes,
            false => file.len().saturating_add(free_bytes).saturating_sub(offset),
        };
        let fitting_len = available.min(data.len() as u64) as usize;
        if fitting_len < data.len() {
            file.write(offset, prefix(fitting_len));
            return Err(storage_full(&self.name));
        }
        file.write(offset, data);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        let (_state, fault) = self.disk.begin_call_or_fault(Calls::Sync, &self.name)?;
        let mut file = image(&self.inode);
        match fault {
            None => {
                file.sync();
                Ok(())
            }
            Some(fault) => {
                if fault == Fault::SyncForgets {
                    file.drop_unsynced();
                }
                Err(fault.error(&self.name))
            }
        }
    }

    fn len(&self) -> io::Result<u64> {
        let _state = self.disk.begin_call(Calls::Read, &self.name)?;
        Ok(image(&self.inode).len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let state = self.disk.begin_call(Calls::Write, &self.name)?;
        self.grow(&state, len)?;
        let mut file = image(&self.inode);
        if len < file.len() {
            file.set_len(len);
        }
        Ok(())
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        let state = self.disk.begin_call(Calls::Allocate, &self.name)?;
        self.grow(&state, len)
    }

    fn stretch(&self, len: u64) -> io::Result<()> {
        let _state = self.disk.begin_call(Calls::Write, &self.name)?;
        let mut file = image(&self.inode);
        if len > file.len() {
            file.extend_sparse(len);
        }
        Ok(())
    }
}
