//! The commands in a Raft log entry.

use std::sync::Arc;

use conure_node::actors::messages::entry::{Committed, EncodedBatch};
use conure_storage::codec;
use conure_storage::storage::disk::MemDisk;
use conure_storage::storage::kv::{Entry, Kv, Payload};
use conure_storage::storage::store::StoreOptions;
use conuredb::types::{Command, LogId};

use super::store::read_all;

/// Decodes commands. Valid ones must survive a round trip. They are then applied together as one log entry, and again
/// as a second one.
pub fn decode(input: &[u8]) {
    let batch = EncodedBatch::new(input.to_vec());
    let committed = Committed::Commands { id: LogId { term: 1, index: 1 }, batch: batch.clone() };
    let applied_count = committed.open_into(&mut Vec::new());
    let Ok(commands) = batch.open() else { return };
    assert_eq!(applied_count.ok(), Some(commands.len()), "the two decoders disagree");
    let mut bytes = Vec::new();
    for command in &commands {
        codec::encode_append(command, &mut bytes).expect("a decoded command can be encoded");
        let _ = command.to_string();
    }
    let decoded: Vec<Command> = codec::decode_all(&bytes).expect("encoded commands can be decoded");
    assert_eq!(decoded, commands, "the round trip changed the commands");

    let options = StoreOptions { cache_bytes: 1 << 20 };
    let mut kv = Kv::open(Arc::new(MemDisk::new()), options)
        .expect("failed to open a store on an empty disk");
    for index in 1..=2 {
        let id = LogId { term: 1, index };
        let steps = commands.iter().cloned().map(Payload::from);
        let entries = steps.map(|payload| Entry { id, payload });
        kv.apply(entries.collect())
            .expect("failed to apply commands that were decoded successfully");
    }
    read_all(&kv.reader().snapshot());
}
