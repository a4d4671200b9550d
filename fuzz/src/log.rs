//! The Raft log: real segments with patched headers and records, and recomputed checksums.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use conure_storage::storage::disk::{Disk, MemDisk};
use conure_storage::storage::log::{Log, LogEntry, LogOptions, inspect};
use conuredb::types::LogId;

use super::patch::patches;

/// Bytes of a segment before its first record, and of a record before its payload.
const SEGMENT_HEADER_BYTES: usize = 4_096;
const RECORD_HEADER_BYTES: usize = 48;

/// A checksummed part of a file: a segment header or a record.
struct Part {
    file: String,
    start: usize,
    end: usize,
    /// For a record, the checksum state seeded with its segment's nonce and sequence number.
    seed: Option<crc32fast::Hasher>,
}

struct Base {
    files: BTreeMap<String, Vec<u8>>,
    parts: Vec<Part>,
}

fn options() -> LogOptions {
    LogOptions {
        segment_bytes: 16 << 10,
        cache_bytes: 4 << 10,
        max_payload_bytes: 8 << 10,
        max_staged_bytes: 1 << 20,
        nonce: 7,
    }
}

static BASE: LazyLock<Base> = LazyLock::new(|| {
    let disk = MemDisk::new();
    let (log, mut writer, _) = Log::open(Arc::new(disk.clone()), options())
        .expect("failed to open a log on an empty disk");
    let entry = |term, index: u64| LogEntry {
        id: LogId { term, index },
        payload: Bytes::from(vec![index as u8; 40 * (index % 50) as usize]),
    };
    let append = |term, from: u64, to: u64| {
        log.append((from..to).map(|index| entry(term, index)).collect())
            .expect("the entries are contiguous");
    };
    log.save_vote(Bytes::from_static(b"a vote")).expect("the vote fits");
    append(1, 1, 20);
    writer.flush().expect("MemDisk does not fail");
    log.truncate_after(Some(15)).expect("the log contains index 15");
    append(2, 16, 40);
    writer.flush().expect("MemDisk does not fail");
    log.purge(LogId { term: 1, index: 9 }).expect("the log contains index 9");
    log.save_vote(Bytes::from_static(b"another vote")).expect("the vote fits");
    append(2, 40, 60);
    writer.flush().expect("MemDisk does not fail");
    let files = disk.contents();
    let mut parts = Vec::new();
    for segment in inspect::survey(&disk).expect("the log is valid").segments {
        let dump = inspect::dump(&disk, segment.sequence)
            .expect("the segment is valid")
            .expect("the segment exists");
        let file = dump.file.rsplit(':').next().expect("the path has a file name").to_string();
        let mut seed = crc32fast::Hasher::new();
        seed.update(&dump.nonce.to_le_bytes());
        seed.update(&u64::from(dump.sequence).to_le_bytes());
        let header = Part { file: file.clone(), start: 0, end: SEGMENT_HEADER_BYTES, seed: None };
        parts.push(header);
        let ends = dump.records.iter().skip(1).map(|record| record.offset).chain([dump.end]);
        for (record, end) in dump.records.iter().zip(ends) {
            let (start, end) = (record.offset as usize, end as usize);
            parts.push(Part { file: file.clone(), start, end, seed: Some(seed.clone()) });
        }
    }
    Base { files, parts }
});

/// Inspects the patched log, opens it and reads all entries.
pub fn decode(input: &[u8]) {
    let Base { files, parts } = &*BASE;
    let mut files = files.clone();
    for patch in patches(input) {
        let part = &parts[patch.target_index(parts.len())];
        let file = files.get_mut(&part.file).expect("the part's file exists");
        let bytes = &mut file[part.start..part.end];
        patch.apply(bytes);
        update_checksums(bytes, part);
    }
    let disk = MemDisk::from_contents(files);
    if let Ok(survey) = inspect::survey(&disk) {
        for segment in survey.segments {
            let _ = inspect::dump(&disk, segment.sequence);
        }
    }
    let shared: Arc<dyn Disk> = Arc::new(disk);
    let Ok((log, ..)) = Log::open(shared, options()) else { return };
    let state = log.state();
    let first = state.purged.map_or(0, |id| id.index.saturating_add(1));
    let end = state.last.map_or(first, |id| id.index.saturating_add(1));
    if let Ok(entries) = log.read(first..end, u64::MAX) {
        assert!(entries.iter().all(|entry| log.term_at(entry.id.index) == Some(entry.id.term)));
    }
}

/// Recomputes the checksums of a part.
fn update_checksums(bytes: &mut [u8], part: &Part) {
    let Some(seed) = &part.seed else {
        bytes[12..16].fill(0);
        let checksum = crc32fast::hash(bytes);
        return bytes[12..16].copy_from_slice(&checksum.to_le_bytes());
    };
    let (header, payload) = bytes.split_at_mut(RECORD_HEADER_BYTES);
    header[4..8].copy_from_slice(&crc32fast::hash(payload).to_le_bytes());
    let mut hasher = seed.clone();
    hasher.update(&(part.start as u64).to_le_bytes());
    hasher.update(&header[4..]);
    header[..4].copy_from_slice(&hasher.finalize().to_le_bytes());
}
