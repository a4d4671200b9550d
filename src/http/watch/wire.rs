//! Encoding of watch events as server-sent events (SSE). The encoding of an event (without its `id`) and that of a
//! batch are cached, so they are computed only once however many watchers receive them.

use bytes::Bytes;

use super::super::error::Problem;
use super::position::Position;
use crate::api::item::Entry;
use crate::types::Revision;
use conure_node::actors::messages::{Batch, Event};

/// The delay before a browser reconnects, in milliseconds.
const RETRY_MS: u32 = 1_000;

/// The approximate size of the parts into which small events are concatenated. A larger event is a part of its own and
/// is not copied.
const PART_BYTES: usize = 32 * 1024;

/// Encodes the preamble of a stream.
pub(crate) fn preamble(position: Position) -> Bytes {
    format!("retry: {RETRY_MS}\nid: {position}\n\n").into()
}

/// Encodes a heartbeat that reports the watch's progress.
pub(crate) fn heartbeat(position: Position) -> Bytes {
    format!(": heartbeat\nid: {position}\n\n").into()
}

/// Encodes a `reset` or `synced` event.
pub(crate) fn marker(name: &str, revision: Revision, position: Position) -> Bytes {
    format!("event: {name}\ndata: {{\"revision\":{revision}}}\nid: {position}\n\n").into()
}

/// Encodes each line of a range stream as a put.
pub(crate) fn initial_puts(lines: &[u8]) -> Bytes {
    let events = lines
        .split_inclusive(|byte| *byte == b'\n')
        .flat_map(|line| [&b"event: put\ndata: "[..], line, b"\n"]);
    events.collect::<Vec<_>>().concat().into()
}

/// Encodes the error that closes a stream, with the revision to resume from.
pub(crate) fn error(problem: Problem, position: Position) -> Bytes {
    let document = problem.with("resume_from", position.revision + 1).document();
    format!("event: error\ndata: {document}\n\n").into()
}

/// Encodes the events of a batch as parts. An `id` follows the last event of each complete revision.
pub(crate) fn encode_batch(
    batch: &Batch,
    position_of: impl Fn(Revision) -> Position,
) -> Vec<Bytes> {
    let (mut parts, mut part) = (Vec::new(), Vec::new());
    let following = batch.events.iter().skip(1).map(|event| event.revision);
    let following = following.map(Some).chain([None]);
    for (event, next) in batch.events.iter().zip(following) {
        let text =
            event.wire(batch.with_previous, |event| encode_event(event, batch.with_previous));
        if text.len() >= PART_BYTES {
            parts.extend([Bytes::from(std::mem::take(&mut part)), text]);
        } else {
            part.extend_from_slice(&text);
        }
        let is_last = next != Some(event.revision) && event.revision <= batch.through;
        if is_last {
            let position = position_of(event.revision);
            part.extend_from_slice(format!("id: {position}\n").as_bytes());
        }
        part.push(b'\n');
        if part.len() >= PART_BYTES {
            parts.push(Bytes::from(std::mem::take(&mut part)));
        }
    }
    parts.push(part.into());
    parts
}

/// Encodes an event without its `id` and the terminating blank line.
fn encode_event(event: &Event, with_previous: bool) -> Bytes {
    let mut text = format!("event: {}\ndata: ", event.kind.name()).into_bytes();
    serde_json::to_writer(&mut text, &entry(event, with_previous))
        .expect("writing to memory cannot fail, and field names are strings");
    text.push(b'\n');
    text.into()
}

fn entry(event: &Event, with_previous: bool) -> Entry<'_> {
    let record_entry = |record| Entry::of_record(record).with_value(&record.value);
    let Event { key, record, revision, previous, .. } = event;
    let deleted = || {
        Entry { mod_revision: Some(*revision), ..Entry::default() }
            .with_authorship(&event.authorship)
    };
    let mut entry = record.as_ref().map_or_else(deleted, record_entry).with_key(key.as_bytes());
    // The previous record omits the key, which is that of the event.
    entry.previous = with_previous.then(|| previous.as_ref().map(record_entry).map(Box::new));
    entry
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::http::watch::position::Positions;
    use crate::types::{Authorship, Key, Record, Revision};
    use conure_node::actors::messages::{Change, ChangeKind};

    fn put(revision: Revision, key: &'static [u8], value: Vec<u8>) -> Arc<Event> {
        let record = Record {
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            value: value.into(),
            ..Record::default()
        };
        let key = Key::new(key).unwrap();
        let (kind, record, authorship) = (ChangeKind::Put, Some(record), Authorship::default());
        Arc::new(Event::new(Change { revision, kind, key, record, previous: None, authorship }))
    }

    fn text(events: Vec<Arc<Event>>, through: Revision) -> String {
        let batch = Batch::new(events, through, false, false);
        String::from_utf8(encode_batch(&batch, Positions::Plain.current()).concat()).unwrap()
    }

    fn ids(text: &str) -> Vec<&str> {
        let blocks = text.split_terminator("\n\n");
        blocks.map(|block| block.split_once("\nid: ").map_or("", |(_, id)| id)).collect()
    }

    #[test]
    fn id_appears_only_at_resume_points() {
        let events = || vec![put(3, b"a", vec![]), put(4, b"a", vec![]), put(4, b"b", vec![])];
        assert_eq!(ids(&text(events(), 4)), ["3", "", "4"]);
        assert_eq!(ids(&text(events(), 3)), ["3", "", ""], "revision 4 may have more events");
    }

    #[test]
    fn event_encoding_matches_the_docs() {
        assert_eq!(
            text(vec![put(7, b"k", b"two\nlines".to_vec())], 7),
            "event: put\ndata: {\"key\":\"k\",\"value\":\"two\\nlines\",\"mod_revision\":7,\
             \"create_revision\":7,\"version\":1}\nid: 7\n\n"
        );
        let key = Key::new(&b"\xff"[..]).unwrap();
        let authorship = Authorship { time_ms: Some(5), user: Some("ada".into()) };
        let (kind, record, previous) = (ChangeKind::Delete, None, None);
        let deleted = Event::new(Change { revision: 8, kind, key, record, previous, authorship });
        let batch = Batch::new(vec![Arc::new(deleted)], 8, true, false);
        assert_eq!(
            encode_batch(&batch, Positions::Plain.current()).concat(),
            b"event: delete\ndata: {\"key_base64\":\"/w==\",\"mod_revision\":8,\"time_ms\":5,\"user\":\"ada\",\"previous\":null}\nid: 8\n\n"
        );
    }

    #[test]
    fn large_event_is_a_separate_shared_part() {
        let events = vec![put(1, b"a", vec![]), put(2, b"b", vec![b'x'; 3 * PART_BYTES])];
        let large = events[1].wire(false, |event| encode_event(event, false));
        let batch = Batch::new(events, 2, false, false);
        let parts = encode_batch(&batch, Positions::Plain.current());
        assert!(
            parts.iter().any(|part| part.as_ptr() == large.as_ptr()),
            "the event must not be copied"
        );
    }
}
