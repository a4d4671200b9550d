//! The FUSE operations that ConureDB and etcd need, passed to another directory.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{File, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use fuser::{
    FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, KernelConfig,
    LockOwner, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory,
    ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, Request, SecurityContext, SetAttr,
    WriteFlags,
};
use rustix::fs::{self, AtFlags, Dir, FallocateFlags, Mode, OFlags};
use rustix::io::Errno;

use crate::cluster::budget::Budget;
use crate::cluster::delay::DelayLine;

/// The time for which the kernel may cache names and attributes. Nothing changes behind its back.
const TTL: Duration = Duration::from_hours(1);

/// The number of read-ahead requests that the kernel keeps in flight.
const QUEUE_DEPTH: u16 = 64;

pub struct Passthrough {
    /// The files that the kernel knows, each with its number of lookups. They stay open, so no inode number is reused.
    inodes: Mutex<HashMap<INodeNo, (Arc<File>, u64)>>,
    syncs: DelayLine<ReplyEmpty>,
    reads: DelayLine<(ReplyData, Vec<u8>)>,
    delays_reads: Arc<AtomicBool>,
    budget: Option<Arc<Budget>>,
}

/// Replies with the error of a result, or evaluates to its value.
macro_rules! or_reply {
    ($reply:ident, $result:expr) => {
        match $result {
            Ok(value) => value,
            Err(error) => return $reply.error(io::Error::from(error).into()),
        }
    };
}

impl Passthrough {
    pub fn new(
        root: File,
        sync: Duration,
        read: Duration,
        delays_reads: Arc<AtomicBool>,
        budget: Option<Arc<Budget>>,
    ) -> Passthrough {
        Passthrough {
            inodes: Mutex::new([(INodeNo::ROOT, (Arc::new(root), u64::MAX))].into()),
            syncs: DelayLine::new(sync, ReplyEmpty::ok),
            reads: DelayLine::new(read, |(reply, data): (ReplyData, Vec<u8>)| reply.data(&data)),
            delays_reads,
            budget,
        }
    }

    /// Waits until the budget allows a transfer. All later requests wait too, since one thread serves them.
    fn charge(&self, offset: u64, len: usize) {
        if let Some(budget) = &self.budget {
            std::thread::sleep(budget.charge(offset, len as u64, Instant::now()));
        }
    }

    fn inodes(&self) -> MutexGuard<'_, HashMap<INodeNo, (Arc<File>, u64)>> {
        self.inodes.lock().expect("mutex poisoned")
    }

    fn file(&self, inode: INodeNo) -> Arc<File> {
        self.inodes()[&inode].0.clone()
    }

    /// Opens a file or directory, and counts the lookup.
    fn open_at(&self, parent: INodeNo, name: &OsStr, flags: OFlags) -> io::Result<FileAttr> {
        let parent = self.file(parent);
        let open = |access| {
            fs::openat(&parent, name, access | flags | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR)
        };
        let file = File::from(match open(OFlags::RDWR) {
            Err(Errno::ISDIR) => open(OFlags::RDONLY)?,
            opened => opened?,
        });
        // The numbers are shifted, because FUSE reserves 1 for the root.
        let attributes = attributes(INodeNo(file.metadata()?.ino() + 1), &file)?;
        self.inodes().entry(attributes.ino).or_insert((Arc::new(file), 0)).1 += 1;
        Ok(attributes)
    }
}

fn attributes(ino: INodeNo, file: &File) -> io::Result<FileAttr> {
    let metadata = file.metadata()?;
    let time = metadata.modified()?;
    Ok(FileAttr {
        ino,
        size: metadata.len(),
        blocks: metadata.blocks(),
        atime: time,
        mtime: time,
        ctime: time,
        crtime: time,
        kind: if metadata.is_dir() { FileType::Directory } else { FileType::RegularFile },
        perm: (metadata.mode() & 0o7777) as u16,
        nlink: metadata.nlink() as u32,
        uid: metadata.uid(),
        gid: metadata.gid(),
        rdev: 0,
        blksize: metadata.blksize() as u32,
        flags: 0,
    })
}

impl Filesystem for Passthrough {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        config.set_max_background(QUEUE_DEPTH).map(drop).map_err(|_| Errno::INVAL.into())
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let found = or_reply!(reply, self.open_at(parent, name, OFlags::empty()));
        reply.entry(&TTL, &found, Generation(0));
    }

    fn forget(&self, _: &Request, inode: INodeNo, lookups: u64) {
        self.inodes().retain(|known, (_, count)| {
            *count -= if *known == inode { lookups } else { 0 };
            *count > 0
        });
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let found = or_reply!(reply, attributes(inode, &self.file(inode)));
        reply.attr(&TTL, &found);
    }

    fn setattr(
        &self,
        request: &Request,
        inode: INodeNo,
        changes: SetAttr,
        _: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let file = self.file(inode);
        or_reply!(reply, changes.size.map_or(Ok(()), |size| file.set_len(size)));
        or_reply!(
            reply,
            changes.mode.map_or(Ok(()), |it| file
                .set_permissions(Permissions::from_mode(it.bits().into())))
        );
        self.getattr(request, inode, None, reply);
    }

    fn mkdir(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: fuser::Mode,
        _: fuser::Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        or_reply!(
            reply,
            fs::mkdirat(self.file(parent), name, Mode::from_raw_mode(mode.bits().into()))
        );
        self.lookup(request, parent, name, reply);
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _: fuser::Mode,
        _: fuser::Mode,
        _: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let created = or_reply!(reply, self.open_at(parent, name, OFlags::CREATE));
        reply.created(&TTL, &created, Generation(0), FileHandle(0), FopenFlags::empty());
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        let flags =
            if self.budget.is_some() { FopenFlags::FOPEN_DIRECT_IO } else { FopenFlags::empty() };
        reply.opened(FileHandle(0), flags);
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        or_reply!(reply, fs::unlinkat(self.file(parent), name, AtFlags::empty()));
        reply.ok();
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        or_reply!(reply, fs::unlinkat(self.file(parent), name, AtFlags::REMOVEDIR));
        reply.ok();
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        _: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        or_reply!(reply, fs::renameat(self.file(parent), name, self.file(new_parent), new_name));
        reply.ok();
    }

    fn read(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let mut data = vec![0; size as usize];
        let len = or_reply!(reply, self.file(inode).read_at(&mut data, offset));
        data.truncate(len);
        self.charge(offset, len);
        match self.delays_reads.load(Ordering::Relaxed) {
            true => self.reads.push((reply, data)),
            false => reply.data(&data),
        }
    }

    fn write(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        or_reply!(reply, self.file(inode).write_all_at(data, offset));
        self.charge(offset, data.len());
        reply.written(data.len() as u32);
    }

    fn fallocate(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        len: u64,
        mode: fuser::FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let flags = FallocateFlags::from_bits_retain(mode.bits() as u32);
        or_reply!(reply, fs::fallocate(self.file(inode), flags, offset, len));
        reply.ok();
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        if let Some(budget) = &self.budget {
            budget.flush();
        }
        self.syncs.push(reply);
    }

    fn fsyncdir(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.syncs.push(reply);
    }

    fn readdir(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let mut entries = or_reply!(reply, Dir::read_from(self.file(inode)));
        or_reply!(reply, entries.seek(offset as i64));
        for entry in entries {
            let entry = or_reply!(reply, entry);
            let is_directory = entry.file_type() == fs::FileType::Directory;
            let kind = if is_directory { FileType::Directory } else { FileType::RegularFile };
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            if reply.add(INodeNo(entry.ino() + 1), entry.offset() as u64, kind, name) {
                break;
            }
        }
        reply.ok();
    }

    fn statfs(&self, _: &Request, inode: INodeNo, reply: ReplyStatfs) {
        let it = or_reply!(reply, fs::fstatvfs(self.file(inode)));
        let [block, name, fragment] = [it.f_bsize, it.f_namemax, it.f_frsize].map(|n| n as u32);
        reply.statfs(
            it.f_blocks,
            it.f_bfree,
            it.f_bavail,
            it.f_files,
            it.f_ffree,
            block,
            name,
            fragment,
        );
    }
}
