//! The standard library's `BTreeMap`: a baseline for an in-memory tree without files, pages or snapshots.
//!
//! It is only loaded and read. Since nothing writes concurrently, a view is just a borrow, so the results do not
//! include the lock that a real snapshot would need.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use super::{Order, Pair, Tree, ValueVisitor, View};
use crate::error::EngineError;

#[derive(Default)]
pub struct Map {
    pairs: BTreeMap<Bytes, Vec<u8>>,
}

impl Tree for Map {
    fn load(&mut self, pairs: &mut dyn Iterator<Item = Pair>, _: Order) -> Result<(), EngineError> {
        // Copy the pairs, as a real engine does.
        self.pairs
            .extend(pairs.map(|pair| (Bytes::copy_from_slice(&pair.key), pair.value.to_vec())));
        Ok(())
    }

    fn view(&self) -> Result<Box<dyn View + '_>, EngineError> {
        Ok(Box::new(self))
    }

    fn get_fresh(&self, key: &[u8], visit: ValueVisitor<'_>) -> Result<(), EngineError> {
        View::get(&self, key, visit)
    }
}

impl View for &Map {
    fn get(&self, key: &[u8], visit: ValueVisitor<'_>) -> Result<(), EngineError> {
        if let Some(value) = self.pairs.get(key) {
            visit(value);
        }
        Ok(())
    }

    fn scan(
        &self,
        start: &[u8],
        limit: usize,
        visit: &mut dyn FnMut(&[u8], &[u8]),
    ) -> Result<(), EngineError> {
        let range = (Bound::Included(start), Bound::Unbounded);
        self.pairs.range::<[u8], _>(range).take(limit).for_each(|(key, value)| visit(key, value));
        Ok(())
    }
}
