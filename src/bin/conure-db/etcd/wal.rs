//! etcd's write-ahead log. That of a member may have writes that its database lacks.
//!
//! The one that `etcdutl snapshot restore` creates alone names the members in every release, and shows whether etcd has run since.
//!
//! ```text
//! restored   checksum · metadata · snapshot · one entry for each member · hard state · snapshot · zeros
//! ```
//!
//! A new etcd writes no second snapshot record there, and a restored one appends to the log.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use prost::Message;
use serde::Deserialize;

const FIRST_FILE: &str = "0000000000000000-0000000000000000.wal";

/// Room for thousands of members.
const MAX_BYTES: u64 = 1 << 20;

/// The kinds of records.
const METADATA: i64 = 1;
const ENTRY: i64 = 2;
const HARD_STATE: i64 = 3;
const CHECKSUM: i64 = 4;
const SNAPSHOT: i64 = 5;

/// The kind of an entry that is no change of the members.
const NORMAL_ENTRY: i32 = 0;

/// The cluster that a snapshot was restored for.
pub struct InitialCluster {
    pub own_id: u64,
    pub cluster_id: u64,
    pub members: Vec<Member>,
}

#[derive(Deserialize)]
pub struct Member {
    pub id: u64,
    pub name: String,
    #[serde(rename = "peerURLs")]
    pub peer_urls: Vec<String>,
}

#[derive(Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(bytes = "vec", tag = "3")]
    data: Vec<u8>,
}

#[derive(Message)]
struct Metadata {
    #[prost(uint64, tag = "1")]
    node_id: u64,
    #[prost(uint64, tag = "2")]
    cluster_id: u64,
}

/// An entry, or the configuration change in it. Both have their payload in this field.
#[derive(Message)]
struct Envelope {
    #[prost(bytes = "vec", tag = "4")]
    payload: Vec<u8>,
}

#[derive(Message)]
struct Entry {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "vec", tag = "4")]
    payload: Vec<u8>,
}

/// Returns the number of requests that the log in `directory` has after the entry `applied`, or `None` if there is no log.
pub fn count_requests_after(directory: &Path, applied: u64) -> io::Result<Option<usize>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let first = name
            .strip_suffix(".wal")
            .and_then(|it| u64::from_str_radix(it.split_once('-')?.1, 16).ok());
        files.extend(first.map(|first| (path, first)));
    }
    files.sort();
    let mut indexes: Vec<u64> = Vec::new();
    let start = files.iter().rposition(|(_, first)| *first <= applied).unwrap_or(0);
    for (path, _) in &files[start..] {
        // A torn record at the end was not acknowledged.
        for record in
            records(&fs::read(path)?).map_while(|record| record).filter(|it| it.kind == ENTRY)
        {
            let Ok(entry) = Entry::decode(&*record.data) else { break };
            // An entry replaces those from its index on.
            indexes.truncate(indexes.partition_point(|index| *index < entry.index));
            if entry.index > applied && entry.kind == NORMAL_ENTRY && !entry.payload.is_empty() {
                indexes.push(entry.index);
            }
        }
    }
    Ok((!files.is_empty()).then_some(indexes.len()))
}

/// Returns `None` unless the log in `directory` is exactly as a restore leaves it.
pub fn read(directory: &Path) -> io::Result<Option<InitialCluster>> {
    let file = match File::open(directory.join(FIRST_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let mut bytes = Vec::new();
    file.take(MAX_BYTES).read_to_end(&mut bytes)?;
    let logs = fs::read_dir(directory)?
        .flatten()
        .filter(|it| it.path().extension().is_some_and(|it| it == "wal"));
    Ok(parse(&bytes).filter(|_| logs.count() == 1))
}

fn parse(bytes: &[u8]) -> Option<InitialCluster> {
    let records: Vec<Record> = records(bytes).collect::<Option<_>>()?;
    let [checksum, metadata, first, entries @ .., state, last] = &records[..] else { return None };
    if [checksum, metadata, first, state, last].map(|it| it.kind)
        != [CHECKSUM, METADATA, SNAPSHOT, HARD_STATE, SNAPSHOT]
    {
        return None;
    }
    let member = |record: &Record| {
        let entry = Envelope::decode(&*record.data).ok().filter(|_| record.kind == ENTRY)?;
        serde_json::from_slice(&Envelope::decode(&*entry.payload).ok()?.payload).ok()
    };
    let Metadata { node_id, cluster_id } = Metadata::decode(&*metadata.data).ok()?;
    Some(InitialCluster {
        own_id: node_id,
        cluster_id,
        members: entries.iter().map(member).collect::<Option<_>>()?,
    })
}

/// Splits the log into records, of which an invalid one is `None`. Each follows a word with its length in the lower 56 bits, and is
/// padded to whole words.
fn records(mut bytes: &[u8]) -> impl Iterator<Item = Option<Record>> {
    std::iter::from_fn(move || {
        let (word, rest) = bytes.split_first_chunk().filter(|(word, _)| **word != [0; 8])?;
        let len = (u64::from_le_bytes(*word) << 8 >> 8) as usize;
        bytes = rest.get(len.next_multiple_of(8)..).unwrap_or_default();
        Some(rest.get(..len).and_then(|record| Record::decode(record).ok()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(index: u64, payload: &[u8]) -> Vec<u8> {
        let data = Entry { kind: NORMAL_ENTRY, index, payload: payload.into() }.encode_to_vec();
        let mut record = Record { kind: ENTRY, data }.encode_to_vec();
        let word = (record.len() as u64).to_le_bytes();
        record.resize(record.len().next_multiple_of(8), 0);
        [&word[..], &record].concat()
    }

    #[test]
    fn only_complete_requests_after_the_applied_entry_count() {
        let directory = tempfile::tempdir().unwrap();
        let count = |applied| count_requests_after(directory.path(), applied).unwrap();
        assert_eq!(count(0), None);
        let torn = &record(6, b"put")[..12];
        let first = [record(1, b"put"), record(2, b"put"), record(3, b"put"), record(4, b"put")];
        fs::write(directory.path().join(FIRST_FILE), first.concat()).unwrap();
        // A new leader has replaced the fourth entry with its blank one.
        let second = [&record(4, b""), &record(5, b"put"), torn].concat();
        fs::write(directory.path().join("0000000000000001-0000000000000005.wal"), second).unwrap();
        assert_eq!([1, 3, 5].map(count), [Some(3), Some(1), Some(0)]);
    }
}
