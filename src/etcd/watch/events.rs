//! Events in etcd's form.

use prost::Message;

use crate::etcd::proto::{self, KeyValue};
use crate::types::Revision;
use conure_node::actors::messages::{ChangeKind, Event};

pub(crate) const PUT: i32 = 0;
pub(crate) const DELETE: i32 = 1;

/// Upper bound of the protobuf tag and length that precede an event.
const EVENT_FRAME_BYTES: usize = 6;

pub(crate) fn revision_of(event: &proto::Event) -> Revision {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision as Revision)
}

pub(crate) fn framed_len(event: &proto::Event) -> usize {
    event.encoded_len() + EVENT_FRAME_BYTES
}

/// Converts an event to its etcd form. Values are shared, not copied.
pub(crate) fn encode(event: &Event, with_previous: bool) -> proto::Event {
    let Event { key, record, previous, revision, kind, .. } = event;
    let tombstone = || KeyValue {
        key: key.clone().into_bytes(),
        mod_revision: *revision as i64,
        ..KeyValue::default()
    };
    let to_key_value = |record| KeyValue::of(key.clone().into_bytes(), record);
    proto::Event {
        r#type: if *kind == ChangeKind::Put { PUT } else { DELETE },
        kv: Some(record.clone().map_or_else(tombstone, to_key_value)),
        prev_kv: previous.clone().filter(|_| with_previous).map(to_key_value),
    }
}
