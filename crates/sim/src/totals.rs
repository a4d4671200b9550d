//! The check that the tree's totals agree with its records.

use conure_node::actors::messages::{RequestError, View};
use conure_storage::storage::kv::{Measurement, Usage};
use conuredb::types::KeyRange;

/// Describes the difference between a measurement and a scan of `range`, if there is one.
pub fn mismatch(view: &dyn View, range: &KeyRange) -> Result<Option<String>, RequestError> {
    let mut scanned = Usage::default();
    for entry in view.scan(range, false, false) {
        let (key, record) = entry?;
        scanned.add_key(key.as_bytes().len() + record.value.len());
    }
    let mut measurement = Measurement::new(range.clone(), true);
    loop {
        if let Some(measured) = view.measure(&mut measurement)? {
            let revision = view.revision();
            return Ok((measured != scanned).then(|| format!("at revision {revision}, the totals are {measured:?}, but a scan finds {scanned:?}")));
        }
    }
}
