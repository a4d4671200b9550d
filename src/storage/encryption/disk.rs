//! A disk that encrypts the files with users' data: the store, the log and temporary stores.
//!
//! Each file begins with a header that names its key, so there is no registry that could disagree with the files. The
//! header is synced before the file grows beyond it. A file that is no longer than its header is therefore empty,
//! whatever a crash has left in it.
//!
//! Lengths round up to cipher blocks. A write that covers part of a block rewrites the whole block, so the disk must not
//! tear a write inside one. Real disks write whole sectors.

use std::io;
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use bytes::{Buf, BufMut};

use super::keys::{Key, KeyId, Keyring, Salt};
use super::xts::{BLOCK_BYTES, Xts};
use crate::storage::disk::{Device, Disk, DiskFile};
use crate::storage::node_file::NodeFile;

const MAGIC: [u8; 8] = *b"CONUREEF";
const VERSION: u32 = 1;
/// A whole page, so that the pages of the file stay aligned with those of the file system.
const HEADER_BYTES: u64 = 4096;
/// The header is stored in each of the first two sectors.
const SECTOR_BYTES: usize = 512;
const CHECKSUMMED_BYTES: usize = 8 + 4 + 8 + 32;
const BLOCK: u64 = BLOCK_BYTES as u64;
/// The most that a write encrypts at once.
const WRITE_BYTES: usize = 256 * 1024;

pub(super) struct Header {
    pub key_id: KeyId,
    salt: Salt,
}

impl Header {
    /// Reads the header of a file, or returns `None` if the file is empty or in plaintext.
    pub(crate) fn read(file: &dyn DiskFile) -> io::Result<Option<Header>> {
        if file.len()? <= HEADER_BYTES {
            return Ok(None);
        }
        let mut sectors = [0; 2 * SECTOR_BYTES];
        file.read_at(0, &mut sectors)?;
        let mut problem = None;
        for copy in sectors.chunks(SECTOR_BYTES).filter(|copy| copy.starts_with(&MAGIC)) {
            let (content, mut crc) = copy.split_at(CHECKSUMMED_BYTES);
            let mut fields = &content[MAGIC.len()..];
            if crc32fast::hash(content) != crc.get_u32_le() {
                problem = Some(
                    "both copies of the encryption header are corrupt; check the disk, then move the data \
                     directory away and let the node rejoin, or restore a backup",
                );
            } else if fields.get_u32_le() != VERSION {
                problem =
                    Some("unsupported encryption format; run the release that wrote the file");
            } else {
                let mut header = Header { key_id: KeyId(fields.get_u64_le()), salt: [0; 32] };
                fields.copy_to_slice(&mut header.salt);
                return Ok(Some(header));
            }
        }
        problem.map_or(Ok(None), |problem| Err(io::Error::new(io::ErrorKind::InvalidData, problem)))
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.put_u32_le(VERSION);
        bytes.put_u64_le(self.key_id.0);
        bytes.put_slice(&self.salt);
        bytes.put_u32_le(crc32fast::hash(&bytes));
        bytes.resize(SECTOR_BYTES, 0);
        bytes.extend_from_within(..);
        bytes.resize(HEADER_BYTES as usize, 0);
        bytes
    }

    fn cipher(&self, key: &Key) -> Xts {
        Xts::new(
            key.derive("ConureDB 2026-12 file data key", &self.salt),
            key.derive("ConureDB 2026-12 file tweak key", &self.salt),
        )
    }
}

/// A disk that creates files under the current key, and opens existing files under any key or in plaintext.
pub struct EncryptedDisk {
    disk: Arc<dyn Disk>,
    keys: Keyring,
}

impl EncryptedDisk {
    pub fn new(disk: Arc<dyn Disk>, keys: Keyring) -> EncryptedDisk {
        EncryptedDisk { disk, keys }
    }

    /// Returns the disk through which an empty directory is filled: `disk` itself, unless there is a current key.
    pub fn wrap(disk: Arc<dyn Disk>, keys: &Keyring) -> Arc<dyn Disk> {
        match keys.current_id() {
            Some(_) => Arc::new(EncryptedDisk::new(disk, keys.clone())),
            None => disk,
        }
    }
}

impl Disk for EncryptedDisk {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.disk.open(name)?;
        // A file that the table does not know may hold anything.
        if NodeFile::from_any_name(name).is_some_and(|kind| !kind.is_encrypted()) {
            return Ok(file);
        }
        let (keys, cipher) = (self.keys.clone(), OnceLock::new());
        let encrypted = EncryptedFile { file, keys, cipher, shared_blocks: RwLock::default() };
        let is_new = self.keys.current_id().is_some() && encrypted.len()? == 0;
        match is_new || encrypted.stored_cipher()?.is_some() {
            true => Ok(Arc::new(encrypted)),
            false => Ok(encrypted.file),
        }
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.disk.list()
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.disk.sync_dir()
    }

    fn probe_store_disk(&self) -> io::Result<()> {
        self.disk.probe_store_disk()
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.disk.free_bytes()
    }

    fn free_files(&self) -> Option<u64> {
        self.disk.free_files()
    }

    fn locate(&self, name: &str) -> String {
        self.disk.locate(name)
    }

    fn is_encrypted(&self) -> bool {
        true
    }
}

struct EncryptedFile {
    file: Arc<dyn DiskFile>,
    keys: Keyring,
    /// Unset while the file has no header.
    cipher: OnceLock<Xts>,
    /// Held exclusively by a write that rewrites bytes outside its range. A concurrent reader of those bytes could
    /// otherwise see half of the new block, and report corruption.
    shared_blocks: RwLock<()>,
}

impl EncryptedFile {
    fn stored_cipher(&self) -> io::Result<Option<&Xts>> {
        if let Some(cipher) = self.cipher.get() {
            return Ok(Some(cipher));
        }
        let Some(header) = Header::read(&*self.file)? else { return Ok(None) };
        let key = self.keys.find(header.key_id).map_err(io::Error::other)?;
        Ok(Some(self.cipher.get_or_init(|| header.cipher(key))))
    }

    /// Returns the cipher, after giving the file a header if it has none.
    fn cipher_for_writing(&self) -> io::Result<&Xts> {
        if let Some(cipher) = self.cipher.get() {
            return Ok(cipher);
        }
        let _guard = self.shared_blocks.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(cipher) = self.stored_cipher()? {
            return Ok(cipher);
        }
        let (key, salt) = self.keys.current().expect("a new file is opened with a current key");
        let header = Header { key_id: key.id, salt };
        self.file.write_at(0, &header.encode())?;
        self.file.sync_data()?;
        Ok(self.cipher.get_or_init(|| header.cipher(key)))
    }

    fn read_blocks(&self, offset: u64, blocks: &mut [u8]) -> io::Result<()> {
        let cipher = self.stored_cipher()?.ok_or(io::ErrorKind::UnexpectedEof)?;
        self.file.read_at(HEADER_BYTES.saturating_add(offset), blocks)?;
        cipher.decrypt(offset, blocks);
        Ok(())
    }

    /// Returns the block that contains `offset`. It is zeros beyond the end of the file.
    fn block_around(&self, offset: u64) -> io::Result<[u8; BLOCK_BYTES]> {
        let mut block = [0; BLOCK_BYTES];
        match self.read_blocks(offset - offset % BLOCK, &mut block) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok([0; BLOCK_BYTES]),
            read => read.map(|()| block),
        }
    }

    fn write_chunk(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let cipher = self.cipher_for_writing()?;
        let end = offset + data.len() as u64;
        let (head, tail) = ((offset % BLOCK) as usize, (end % BLOCK) as usize);
        let _guard = (head + tail > 0)
            .then(|| self.shared_blocks.write().unwrap_or_else(PoisonError::into_inner));
        let mut blocks = Vec::with_capacity(data.len() + 2 * BLOCK_BYTES);
        if head > 0 {
            blocks.extend(&self.block_around(offset)?[..head]);
        }
        blocks.extend_from_slice(data);
        if tail > 0 {
            blocks.extend(&self.block_around(end)?[tail..]);
        }
        let start = offset - head as u64;
        cipher.encrypt(start, &mut blocks);
        self.file.write_at(HEADER_BYTES + start, &blocks)
    }

    /// Prepares a change of the length, and returns the new length of the underlying file.
    fn prepare_len(&self, len: u64) -> io::Result<u64> {
        self.cipher_for_writing().map(|_| HEADER_BYTES + len.next_multiple_of(BLOCK))
    }
}

impl DiskFile for EncryptedFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        let head = (offset % BLOCK) as usize;
        if buf.is_empty() {
            return Ok(());
        }
        if head == 0 && buf.len().is_multiple_of(BLOCK_BYTES) {
            return self.read_blocks(offset, buf);
        }
        let mut blocks = vec![0; (head + buf.len()).next_multiple_of(BLOCK_BYTES)];
        let _guard = self.shared_blocks.read().unwrap_or_else(PoisonError::into_inner);
        self.read_blocks(offset - head as u64, &mut blocks)?;
        buf.copy_from_slice(&blocks[head..head + buf.len()]);
        Ok(())
    }

    fn try_read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        let is_aligned = offset.is_multiple_of(BLOCK) && buf.len().is_multiple_of(BLOCK_BYTES);
        // Any other read needs the header from the disk, or the lock.
        let cipher = self.cipher.get().filter(|_| is_aligned).ok_or(io::ErrorKind::WouldBlock)?;
        self.file.try_read_at(HEADER_BYTES.saturating_add(offset), buf)?;
        cipher.decrypt(offset, buf);
        Ok(())
    }

    fn read_ahead(&self, offset: u64, len: u64) {
        self.file.read_ahead(HEADER_BYTES.saturating_add(offset), len);
    }

    fn allow_kernel_read_ahead(&self, is_allowed: bool) {
        self.file.allow_kernel_read_ahead(is_allowed);
    }

    fn write_back(&self) -> io::Result<()> {
        self.file.write_back()
    }

    fn device(&self) -> Option<&Arc<Device>> {
        self.file.device()
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut chunks = (offset..).step_by(WRITE_BYTES).zip(data.chunks(WRITE_BYTES));
        chunks.try_for_each(|(offset, chunk)| self.write_chunk(offset, chunk))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.len()?.saturating_sub(HEADER_BYTES) / BLOCK * BLOCK)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(self.prepare_len(len)?)?;
        self.write_at(len, &[0; BLOCK_BYTES][..(len.next_multiple_of(BLOCK) - len) as usize])
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.file.allocate(self.prepare_len(len)?)
    }

    fn stretch(&self, len: u64) -> io::Result<()> {
        self.file.stretch(self.prepare_len(len)?)
    }
}
