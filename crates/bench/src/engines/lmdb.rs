//! LMDB 0.9, through the crate `lmdb-rkv`. It is older than `heed`, but its API needs no `unsafe`. Both are thin
//! wrappers around the same C library.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use lmdb::{
    Cursor, Database, DatabaseFlags, Environment, EnvironmentFlags, Error, RoTransaction,
    Transaction, WriteFlags,
};

use super::{
    CompactionHook, Durability, Order, Pair, Pinned, StateMachine, Tree, ValueVisitor, View,
    count_pairs,
};
use crate::error::EngineError;

/// The size of the memory map: more than any run needs. The unused part takes only address space.
const MAP_BYTES: usize = 256 << 30;

pub struct Lmdb {
    env: Environment,
    database: Database,
    dir: PathBuf,
}

impl Lmdb {
    /// Opens the database without automatic syncs. The load syncs once at its end.
    pub fn open_tree(dir: &Path) -> Result<Lmdb, EngineError> {
        Lmdb::open(dir, EnvironmentFlags::NO_SYNC)
    }

    pub fn open_machine(dir: &Path, durability: Durability) -> Result<Lmdb, EngineError> {
        // Without this flag (no thread-local storage), a thread can have only one read transaction, so gets would fail
        // while the thread holds a snapshot.
        let no_tls = EnvironmentFlags::NO_TLS;
        match durability {
            Durability::None => Lmdb::open(dir, no_tls | EnvironmentFlags::NO_SYNC),
            Durability::EachCommit => Lmdb::open(dir, no_tls),
        }
    }

    fn open(dir: &Path, flags: EnvironmentFlags) -> Result<Lmdb, EngineError> {
        let env = Environment::new().set_map_size(MAP_BYTES).set_flags(flags).open(dir)?;
        let database = env.create_db(None, DatabaseFlags::empty())?;
        Ok(Lmdb { env, database, dir: dir.to_owned() })
    }

    fn pin_view(&self) -> Result<LmdbView<'_>, EngineError> {
        Ok(LmdbView { txn: self.env.begin_ro_txn()?, database: self.database })
    }
}

impl Tree for Lmdb {
    fn load(
        &mut self,
        pairs: &mut dyn Iterator<Item = Pair>,
        order: Order,
    ) -> Result<(), EngineError> {
        let flags = match order {
            Order::Random => WriteFlags::empty(),
            Order::Sorted => WriteFlags::APPEND,
        };
        let mut txn = self.env.begin_rw_txn()?;
        for pair in pairs {
            txn.put(self.database, &pair.key, &pair.value, flags)?;
        }
        txn.commit()?;
        Ok(self.env.sync(true)?)
    }

    fn view(&self) -> Result<Box<dyn View + '_>, EngineError> {
        Ok(Box::new(self.pin_view()?))
    }

    fn get_fresh(&self, key: &[u8], visit: ValueVisitor<'_>) -> Result<(), EngineError> {
        View::get(&self.pin_view()?, key, visit)
    }
}

struct LmdbView<'a> {
    txn: RoTransaction<'a>,
    database: Database,
}

impl View for LmdbView<'_> {
    fn get(&self, key: &[u8], visit: ValueVisitor<'_>) -> Result<(), EngineError> {
        match self.txn.get(self.database, &key) {
            Ok(value) => visit(value),
            Err(Error::NotFound) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    fn scan(
        &self,
        start: &[u8],
        limit: usize,
        visit: &mut dyn FnMut(&[u8], &[u8]),
    ) -> Result<(), EngineError> {
        let mut cursor = self.txn.open_ro_cursor(self.database)?;
        // LMDB does not accept an empty key.
        let pairs = if start.is_empty() { cursor.iter_start() } else { cursor.iter_from(start) };
        for pair in pairs.take(limit) {
            let (key, value) = pair?;
            visit(key, value);
        }
        Ok(())
    }
}

impl StateMachine for Lmdb {
    fn commit(&self, batch: &[Pair]) -> Result<(), EngineError> {
        let mut txn = self.env.begin_rw_txn()?;
        for pair in batch {
            txn.put(self.database, &pair.key, &pair.value, WriteFlags::empty())?;
        }
        Ok(txn.commit()?)
    }

    fn delete(&self, keys: &[Bytes]) -> Result<(), EngineError> {
        let mut txn = self.env.begin_rw_txn()?;
        for key in keys {
            txn.del(self.database, key, None)?;
        }
        Ok(txn.commit()?)
    }

    fn make_durable(&self) -> Result<(), EngineError> {
        Ok(self.env.sync(true)?)
    }

    /// Compacts like `mdb_copy -c`: copies all pairs in order to a new file, which replaces the old one.
    fn compact(self: Box<Self>, _: CompactionHook<'_>) -> Result<(), EngineError> {
        let copy_dir = self.dir.join("copy");
        std::fs::create_dir(&copy_dir)?;
        let mut copy = Lmdb::open_tree(&copy_dir)?;
        let mut read_error = None;
        {
            let txn = self.env.begin_ro_txn()?;
            let mut cursor = txn.open_ro_cursor(self.database)?;
            let mut pairs = cursor.iter_start().map_while(|pair| {
                let (key, value) = pair.map_err(|error| read_error = Some(error)).ok()?;
                let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
                Some(Pair { key, value })
            });
            copy.load(&mut pairs, Order::Sorted)?;
        }
        if let Some(error) = read_error {
            return Err(error.into());
        }
        // Close both first. The lock file describes the old data file and must be removed with it.
        let dir = self.dir.clone();
        drop((copy, self));
        std::fs::rename(copy_dir.join("data.mdb"), dir.join("data.mdb"))?;
        std::fs::remove_file(dir.join("lock.mdb"))?;
        Ok(std::fs::remove_dir_all(&copy_dir)?)
    }

    fn read_all(&self) -> Result<usize, EngineError> {
        count_pairs(&self.pin_view()?)
    }

    fn pin(&self) -> Result<Box<dyn Pinned + '_>, EngineError> {
        Ok(Box::new(self.pin_view()?))
    }

    fn get(&self, key: &[u8], visit: ValueVisitor<'_>) -> Result<(), EngineError> {
        View::get(&self.pin_view()?, key, visit)
    }
}
