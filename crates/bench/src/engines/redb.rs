//! redb: a copy-on-write B-tree in one file, in Rust.

use std::path::Path;

use bytes::Bytes;
use redb::{
    CompactionMode, Database, Durability as RedbDurability, ReadOnlyTable, ReadableDatabase,
    ReadableTable, TableDefinition, WriteTransaction,
};

use super::{
    CompactionHook, Durability, Options, Order, Pair, Pinned, StateMachine, Tree, ValueVisitor,
    View, count_pairs,
};
use crate::error::EngineError;

const TABLE: TableDefinition<'static, &'static [u8], &'static [u8]> = TableDefinition::new("kv");

pub struct Redb {
    db: Database,
    durability_level: RedbDurability,
}

impl Redb {
    pub fn open(dir: &Path, options: Options, durability: Durability) -> Result<Redb, EngineError> {
        let mut builder = Database::builder();
        builder.set_cache_size(options.cache_bytes);
        let db = builder.create(dir.join("data.redb"))?;
        let durability_level = match durability {
            Durability::None => RedbDurability::None,
            Durability::EachCommit => RedbDurability::Immediate,
        };
        Ok(Redb { db, durability_level })
    }

    fn begin(&self, durability_level: RedbDurability) -> Result<WriteTransaction, EngineError> {
        let mut txn = self.db.begin_write()?;
        txn.set_durability(durability_level)?;
        Ok(txn)
    }

    fn put(&self, pairs: impl Iterator<Item = Pair>) -> Result<(), EngineError> {
        let txn = self.begin(self.durability_level)?;
        let mut table = txn.open_table(TABLE)?;
        for pair in pairs {
            table.insert(&pair.key[..], &pair.value[..])?;
        }
        drop(table);
        Ok(txn.commit()?)
    }

    fn pin_view(&self) -> Result<RedbView, EngineError> {
        Ok(RedbView { table: self.db.begin_read()?.open_table(TABLE)? })
    }
}

impl Tree for Redb {
    fn load(&mut self, pairs: &mut dyn Iterator<Item = Pair>, _: Order) -> Result<(), EngineError> {
        self.put(pairs)?;
        self.make_durable()
    }

    fn view(&self) -> Result<Box<dyn View + '_>, EngineError> {
        Ok(Box::new(self.pin_view()?))
    }

    fn get_fresh(&self, key: &[u8], visit: ValueVisitor<'_>) -> Result<(), EngineError> {
        View::get(&self.pin_view()?, key, visit)
    }
}

struct RedbView {
    table: ReadOnlyTable<&'static [u8], &'static [u8]>,
}

impl View for RedbView {
    fn get(&self, key: &[u8], visit: ValueVisitor<'_>) -> Result<(), EngineError> {
        if let Some(value) = self.table.get(key)? {
            visit(value.value());
        }
        Ok(())
    }

    fn scan(
        &self,
        start: &[u8],
        limit: usize,
        visit: &mut dyn FnMut(&[u8], &[u8]),
    ) -> Result<(), EngineError> {
        for pair in self.table.range(start..)?.take(limit) {
            let (key, value) = pair?;
            visit(key.value(), value.value());
        }
        Ok(())
    }
}

impl StateMachine for Redb {
    fn commit(&self, batch: &[Pair]) -> Result<(), EngineError> {
        self.put(batch.iter().cloned())
    }

    fn delete(&self, keys: &[Bytes]) -> Result<(), EngineError> {
        let txn = self.begin(self.durability_level)?;
        let mut table = txn.open_table(TABLE)?;
        for key in keys {
            table.remove(&key[..])?;
        }
        drop(table);
        Ok(txn.commit()?)
    }

    /// Makes an empty durable commit, which also persists all earlier commits.
    fn make_durable(&self) -> Result<(), EngineError> {
        Ok(self.begin(RedbDurability::Immediate)?.commit()?)
    }

    fn compact(mut self: Box<Self>, _: CompactionHook<'_>) -> Result<(), EngineError> {
        while self.db.compact(CompactionMode::Balanced)? {}
        Ok(())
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
