//! Tests with files built page by page (`fixtures`): valid bbolt layouts and malformed ones.

use std::io::Cursor;

use zerocopy::IntoBytes;

use super::*;
use crate::storage::bolt::fixtures::{RawPage, branch, bucket, file, inline, leaf};

type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

/// Reads all keys and values of a bucket.
fn read(bytes: Vec<u8>, name: &[u8]) -> Result<Pairs, BoltError> {
    let mut file = BoltFile::open(Cursor::new(bytes))?;
    let Some(mut walk) = file.bucket(name)? else { return Ok(Vec::new()) };
    let mut found = Vec::new();
    while let Some(entry) = walk.next()? {
        found.push((entry.key, walk.file().read(entry.value)?.to_vec()));
    }
    Ok(found)
}

fn pair(key: &[u8], value: &[u8]) -> (Vec<u8>, Vec<u8>) {
    (key.to_vec(), value.to_vec())
}

#[test]
fn buckets_are_read_for_any_page_size_and_layout() {
    let long = vec![7; 40_000];
    for page_bytes in [4_096, 16_384] {
        let small = inline(&leaf(&[(b"a", b"1", 0), (b"b", b"", 0)]));
        let next_leaf = 5 + 40_100_u64.div_ceil(page_bytes as u64);
        let pages = [
            leaf(&[(b"large", &bucket(3), IS_BUCKET), (b"small", &small, IS_BUCKET)]),
            branch(&[4, next_leaf]),
            // This leaf starts at page 4, and the next leaf follows its overflow pages.
            leaf(&[(b"k1", &long, 0), (b"k2", b"2", 0)]),
            leaf(&[(b"k3", b"3", 0)]),
        ];
        let mut bytes = file(page_bytes, &pages);
        let number = 4 + ((size_of::<Header>() + pages[2].2.len()).div_ceil(page_bytes)) as u64;
        let child = 3 * page_bytes + size_of::<Header>() + size_of::<BranchElement>() + 8;
        bytes[child..child + 8].copy_from_slice(&number.to_le_bytes());
        let large = [pair(b"k1", &long), pair(b"k2", b"2"), pair(b"k3", b"3")];
        assert_eq!(read(bytes.clone(), b"large").unwrap(), large);
        let small = [pair(b"a", b"1"), pair(b"b", b"")];
        assert_eq!(read(bytes.clone(), b"small").unwrap(), small);
        assert_eq!(read(bytes.clone(), b"none").unwrap(), []);

        // Without the newer meta page, the reader must find the older one, whatever the page size.
        bytes[..page_bytes].fill(0);
        let refused = read(bytes, b"large").expect_err("the older root does not exist");
        assert!(refused.to_string().contains("page number is out of range"), "{refused}");
    }
}

#[test]
fn malformed_pages_are_rejected_with_specific_errors() {
    let root_with_bucket = |root| leaf(&[(b"b", &bucket(root), IS_BUCKET)]);
    let patched_leaf = |change: fn(&mut LeafElement)| {
        let RawPage(flags, count, mut body) = leaf(&[(b"k", b"v", 0)]);
        let end = size_of::<LeafElement>();
        let mut element = LeafElement::read_from_bytes(&body[..end]).unwrap();
        change(&mut element);
        body[..end].copy_from_slice(element.as_bytes());
        RawPage(flags, count, body)
    };
    let cases = [
        ("its own descendant", vec![root_with_bucket(3), branch(&[3])]),
        (
            "its own descendant",
            vec![root_with_bucket(3), branch(&[4, 4, 4]), branch(&[5, 5, 5]), branch(&[])],
        ),
        ("page number is out of range", vec![root_with_bucket(u64::MAX)]),
        ("page number is out of range", vec![root_with_bucket(1)]),
        ("page number is out of range", vec![root_with_bucket(3), branch(&[9])]),
        (
            "neither leaf nor branch",
            vec![root_with_bucket(3), RawPage(page::FREE_LIST, 0, Vec::new())],
        ),
        ("more entries than fit", vec![root_with_bucket(3), RawPage(LEAF, u16::MAX, Vec::new())]),
        ("more entries than fit", vec![root_with_bucket(3), RawPage(BRANCH, 256, Vec::new())]),
        ("not in order", vec![root_with_bucket(3), leaf(&[(b"k", b"", 0), (b"k", b"", 0)])]),
        (
            "beyond its page",
            vec![root_with_bucket(3), patched_leaf(|it| it.position = u32::MAX.into())],
        ),
        (
            "beyond its page",
            vec![root_with_bucket(3), patched_leaf(|it| it.key_bytes = u32::MAX.into())],
        ),
        (
            "beyond its page",
            vec![root_with_bucket(3), patched_leaf(|it| it.value_bytes = u32::MAX.into())],
        ),
        ("a bucket is truncated", vec![leaf(&[(b"b", b"short", IS_BUCKET)])]),
        ("a bucket is truncated", vec![root_with_bucket(0)]),
        ("contains a branch page", vec![leaf(&[(b"b", &inline(&branch(&[2])), IS_BUCKET)])]),
    ];
    for (number, (expected, pages)) in cases.into_iter().enumerate() {
        let refused = read(file(4_096, &pages), b"b").expect_err(expected);
        assert!(refused.to_string().contains(expected), "case {number}: {refused}");
    }
    // An overflow count that extends past the end of the file.
    let mut bytes = file(4_096, &[root_with_bucket(3), leaf(&[])]);
    bytes[3 * 4_096 + 12..3 * 4_096 + 16].fill(0xff);
    let refused = read(bytes, b"b").expect_err("the overflow count is too large");
    assert!(refused.to_string().contains("wrong page number or overflow count"), "{refused}");
}

#[test]
fn truncated_modified_or_foreign_file_is_rejected() {
    let intact = file(4_096, &[leaf(&[])]);
    let open = |bytes: &[u8]| BoltFile::open(Cursor::new(bytes.to_vec()));
    assert!(
        !open(&intact)
            .and_then(|mut file| file.verify_checksum())
            .expect("a database file has no checksum")
    );
    let mut saved = [&intact[..], &Sha256::digest(&intact)].concat();
    assert!(open(&saved).and_then(|mut file| file.verify_checksum()).unwrap());
    saved[9_000] ^= 1;
    let changed = open(&saved).and_then(|mut file| file.verify_checksum());
    std::assert_matches!(changed, Err(BoltError::Sum { bytes: 12_288 }));

    let error_text = |bytes: &[u8]| open(bytes).err().unwrap().to_string();
    assert!(
        error_text(&intact[..10_000]).contains("truncated at byte 10000 (expected 12288 bytes)")
    );
    for foreign in [&b""[..], b"x", b"CONUREDB something else", &[0; 100_000]] {
        assert!(error_text(foreign).contains("not an etcd snapshot"), "{foreign:?}");
    }
    assert!(error_text(b"\x1f\x8b\x08").contains("decompress it first"));
}
