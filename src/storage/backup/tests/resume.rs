//! Tests of interrupted snapshot streams.

use rand::SeedableRng;
use rand::rngs::StdRng;

use super::*;
use crate::knobs;
use crate::storage::backup::{Import, ImportError, StreamPosition};

const LABEL: Bytes = Bytes::from_static(b"label");

fn chunks_after(state: &KvSnapshot, position: &StreamPosition) -> Vec<Bytes> {
    // A chunk then has a few records.
    knobs::change(|knobs| knobs.snapshot_chunk_shift = 9);
    let mut export = Export::resume(state.clone(), position);
    std::iter::from_fn(|| export.next_chunk().unwrap().map(Bytes::from)).collect()
}

fn apply(import: &mut Import, chunks: &[Bytes]) -> Result<(), ImportError> {
    let first = import.position().unwrap().chunks;
    (first..)
        .zip(chunks)
        .try_for_each(|(sequence, chunk)| import.apply_chunk(sequence, chunk.clone()))
}

#[test]
fn import_continues_after_a_power_cut_at_any_chunk() {
    let state = populated_state();
    let all = chunks_after(&state, &StreamPosition::default());
    assert!(all.len() > 10);
    for saved in 1..all.len() {
        let disk = MemDisk::new();
        let mut import = Import::begin_resumable(&open(&disk), 7, LABEL).unwrap();
        apply(&mut import, &all[..saved]).unwrap();
        import.save_position().unwrap();
        apply(&mut import, &all[saved..all.len().min(saved + 2)]).unwrap();
        let disk = disk.crash(PowerCut::ByChance(&mut StdRng::seed_from_u64(saved as u64)));

        let mut kv = open(&disk);
        let (mut import, label) = Import::find_interrupted(&kv).unwrap();
        let rest = chunks_after(&state, import.position().unwrap());
        assert!(label == LABEL && rest == all[saved..], "after {saved} chunks");
        apply(&mut import, &rest).unwrap();
        import.finish().unwrap();
        import.install(&mut kv).unwrap();
        assert_eq!(kv.reader().snapshot().plain_digest().unwrap(), state.plain_digest().unwrap());
        assert_eq!(disk.file_names(), [crate::storage::kv::FILE]);
    }
}

#[test]
fn stream_that_continues_at_the_wrong_key_is_rejected() {
    let state = populated_state();
    let all = chunks_after(&state, &StreamPosition::default());
    let import_of = |count: usize| {
        let mut import = Import::begin_resumable(&open(&MemDisk::new()), 7, LABEL).unwrap();
        apply(&mut import, &all[..count]).unwrap();
        import
    };
    for wrong in [3, 5] {
        let mut import = import_of(4);
        let mut position = import.position().unwrap().clone();
        position.last_record = import_of(wrong).position().unwrap().last_record.clone();
        let result = apply(&mut import, &chunks_after(&state, &position));
        std::assert_matches!(result, Err(ImportError::Damaged { .. }));
    }
}

#[test]
fn file_without_a_position_is_removed_and_so_is_a_discarded_one() {
    let (disk, header) =
        (MemDisk::new(), &chunks_after(&populated_state(), &StreamPosition::default())[..1]);
    let kv = open(&disk);
    drop(Import::begin_resumable(&kv, 7, LABEL).unwrap());
    assert_eq!(disk.file_names().len(), 2);
    assert!(Import::find_interrupted(&kv).is_none() && disk.file_names().len() == 1);

    let mut import = Import::begin_resumable(&kv, 8, LABEL).unwrap();
    apply(&mut import, header).unwrap();
    import.save_position().unwrap();
    import.discard();
    assert_eq!(disk.file_names().len(), 1);
}
