//! Tests of the ciphers, of the encrypted disk under faults, and of changing keys.

use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use aes::Aes256;
use aes::cipher::KeyInit;
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::object::{Object, ObjectError, seal};
use super::stream::{self, Decryptor};
use super::xts::Xts;
use super::{BLOCK_BYTES, EncryptedDisk, Keyring, Rekey};
use crate::storage::disk::{Disk, MemDisk, PowerCut};
use crate::storage::identity::{Identity, Standing};
use crate::storage::log::{Log, LogEntry, LogError, LogOptions, LogWriter};
use crate::types::{ClusterId, LogId};

const SECRET: &[u8] = b"a secret value ";

fn parse(input: &[u8]) -> Result<Keyring, String> {
    static SALTS: AtomicU64 = AtomicU64::new(0);
    Keyring::parse(input, || {
        blake3::hash(&SALTS.fetch_add(1, Ordering::Relaxed).to_le_bytes()).into()
    })
}

/// Each hexadecimal digit stands for a key, and `-` for the line `none`.
fn keys(digits: &str) -> Keyring {
    let line =
        |digit: char| if digit == '-' { "none".into() } else { digit.to_string().repeat(64) };
    parse(Vec::from_iter(digits.chars().map(line)).join("\n").as_bytes()).unwrap_or_default()
}

fn hex(text: &str) -> [u8; 32] {
    blake3::Hash::from_hex(text).unwrap().into()
}

#[test]
fn xts_matches_vector_10_of_ieee_1619() {
    let xts = Xts::new(
        hex("2718281828459045235360287471352662497757247093699959574966967627"),
        hex("3141592653589793238462643383279502884197169399375105820974944592"),
    );
    let mut sector = Vec::from_iter((0..512).map(|index| index as u8));
    xts.encrypt(0xff * 512, &mut sector);
    assert_eq!(
        sector[..32],
        hex("1c3b3a102f770386e4836c99e370cf9bea00803f5e482357a4ae12d414a3e63b")
    );
    assert_eq!(
        sector[480..],
        hex("773dad38014bd2092fa755c824bb5e54c4f36ffda9fcea70b9c6e693e148c151")
    );
}

#[test]
fn xts_matches_another_implementation_on_any_range_of_blocks() {
    let mut rng = StdRng::seed_from_u64(1);
    let (data_key, tweak_key): ([u8; 32], [u8; 32]) = rng.random();
    let plain = Vec::from_iter((0..16_384).map(|_| rng.random::<u8>()));
    let (mut expected, first_sector) = (plain.clone(), (1u64 << 32) - 9);
    xts_mode::Xts128::new(Aes256::new(&data_key.into()), Aes256::new(&tweak_key.into()))
        .encrypt_area(&mut expected, 512, first_sector.into(), xts_mode::get_tweak_default);
    let xts = Xts::new(data_key, tweak_key);
    for _ in 0..100 {
        let first = rng.random_range(0..1024);
        let range = first * BLOCK_BYTES..rng.random_range(first..=1024) * BLOCK_BYTES;
        let (offset, mut part) =
            (first_sector * 512 + range.start as u64, plain[range.clone()].to_vec());
        xts.encrypt(offset, &mut part);
        assert!(part == expected[range.clone()]);
        xts.decrypt(offset, &mut part);
        assert!(part == plain[range]);
    }
}

#[test]
fn key_is_the_same_in_every_notation_and_errors_do_not_quote_it() {
    let (lower, base64) = ("f".repeat(64), "/".repeat(42) + "8=");
    let decorated = format!("\u{feff}\r\n# since May\r\n \"{lower}\" \r\n\r\n");
    for text in [&lower.to_uppercase(), &base64, &base64.replace('/', "_"), &decorated] {
        assert_eq!(parse(text.as_bytes()).unwrap().current_id(), keys("f").current_id(), "{text}");
    }
    for text in ["", "\n", &lower[2..], "ffff my passphrase", &format!("{lower}\nnone")] {
        assert!(!parse(text.as_bytes()).err().expect(text).contains("ffff"));
    }
}

#[test]
fn file_behaves_like_a_vector_whose_length_rounds_up() {
    let disk = EncryptedDisk::new(Arc::new(MemDisk::new()), keys("a"));
    let (mut rng, mut model) = (StdRng::seed_from_u64(2), Vec::new());
    for _ in 0..500 {
        let (file, at) = (disk.open("conure.db").unwrap(), rng.random_range(0..6000));
        let data = vec![rng.random_range(0..3u8); rng.random_range(1..6000)];
        match rng.random_range(0..6) {
            0 => file.set_len(at as u64).map(|()| model.resize(at, 0)),
            1 => file.allocate(at as u64).map(|()| model.resize(at.max(model.len()), 0)),
            _ => file.write_at(at as u64, &data).map(|()| {
                model.resize(model.len().max(at + data.len()), 0);
                model[at..at + data.len()].copy_from_slice(&data);
            }),
        }
        .unwrap();
        model.resize(model.len().next_multiple_of(BLOCK_BYTES), 0);
        assert_eq!(file.len().unwrap(), model.len() as u64);
        let start = rng.random_range(0..=model.len());
        let mut read = vec![9; rng.random_range(0..=model.len() - start)];
        file.read_at(start as u64, &mut read).unwrap();
        assert!(model[start..].starts_with(&read));
        assert!(file.read_at(model.len() as u64, &mut [0]).is_err());
    }
}

fn start(disk: &MemDisk, digits: &str) -> std::io::Result<Arc<dyn Disk>> {
    disk.set_write_unit(BLOCK_BYTES);
    Rekey::plan(Arc::new(disk.clone()), &keys(digits))?.run()
}

fn open_log(disk: Arc<dyn Disk>) -> Result<(Log, LogWriter), LogError> {
    let options = LogOptions { segment_bytes: 8 << 10, ..LogOptions::default() };
    Log::open(disk, options).map(|(log, writer, _)| (log, writer))
}

/// Returns an entry whose record has an odd number of half blocks.
fn entry(index: u64) -> LogEntry {
    LogEntry { id: LogId { term: 1, index }, payload: SECRET.repeat(8).into() }
}

fn count_entries(disk: Arc<dyn Disk>) -> Result<u64, LogError> {
    let entries = open_log(disk)?.0.read(0..u64::MAX, u64::MAX)?;
    assert!((0..).zip(&entries).all(|(index, found)| *found == entry(index)));
    Ok(entries.len() as u64)
}

fn directory(digits: &str, entries: u64) -> MemDisk {
    let memory = MemDisk::new();
    let disk = start(&memory, digits).unwrap();
    let (name, cluster_id, standing) = ("n".into(), ClusterId(1), Standing::Founder);
    Identity { name, node_id: 1, cluster_id, standing, is_eventual: false }.store(&disk).unwrap();
    let (log, mut writer) = open_log(disk).unwrap();
    log.append((0..entries).map(entry).collect()).unwrap();
    writer.mark().unwrap();
    memory
}

fn contains(disk: &MemDisk, text: &[u8]) -> bool {
    disk.contents().values().any(|file| file.windows(text.len()).any(|window| window == text))
}

#[test]
fn power_cut_keeps_acknowledged_entries_that_share_a_block_with_the_next() {
    for seed in 0..300 {
        let memory = directory("a", 1);
        let (log, mut writer) = open_log(start(&memory, "a").unwrap()).unwrap();
        memory.cut_power_after(seed % 150);
        let mut append = |index| log.append(vec![entry(index)]).and_then(|_| writer.flush());
        let acknowledged = (1..).find(|index| append(*index).is_err()).unwrap();
        let memory = memory.crash(PowerCut::ByChance(&mut StdRng::seed_from_u64(seed)));
        assert!(
            count_entries(start(&memory, "a").unwrap()).unwrap() >= acknowledged,
            "seed {seed}"
        );
    }
}

#[test]
fn flipped_bit_never_passes_for_a_torn_tail_or_a_wrong_key() {
    let intact = directory("a", 1);
    for offset in (0..64).chain(512..576).chain((8192..8800).step_by(8)) {
        let memory = intact.fork();
        memory.flip_bit("log-0000000000000001.seg", offset, 3);
        match count_entries(start(&memory, "a").unwrap()) {
            Ok(count) => assert_eq!(count, 1, "byte {offset}"),
            Err(error) => assert!(error.is_corrupt() && offset >= 8192, "{error}"),
        }
    }
}

#[test]
fn change_of_key_resumes_after_a_power_cut_at_any_call() {
    for (old, both, new) in [("", "a", "a"), ("a", "ba", "b"), ("a", "-a", "")] {
        let original = directory(old, 60);
        for calls in 0.. {
            let memory = original.fork();
            memory.cut_power_after(calls);
            let is_finished = start(&memory, both).is_ok();
            let memory = memory.crash(PowerCut::ByChance(&mut StdRng::seed_from_u64(calls)));
            let plain: Arc<dyn Disk> = Arc::new(memory.clone());
            assert!(Identity::load(&plain).is_err() || !contains(&memory, b"CONUREEF"));
            if !is_finished {
                start(&memory, both).unwrap();
            }
            assert_eq!(contains(&memory, SECRET), new.is_empty());
            let disk = start(&memory, new).unwrap();
            assert!(Identity::load(&disk).unwrap().is_some());
            assert_eq!(count_entries(disk).unwrap(), 60, "{both}: call {calls}");
            if is_finished {
                break;
            }
        }
    }
}

#[test]
fn wrong_key_and_lack_of_space_are_named() {
    let memory = directory("a", 3);
    let (before, id) = (memory.contents(), keys("a").current_id().unwrap().to_string());
    for digits in ["", "b", "-", "-b"] {
        assert!(start(&memory, digits).err().unwrap().to_string().contains(&id));
        assert!(memory.contents() == before);
    }
    memory.set_capacity(Some(20_000));
    assert!(start(&memory, "ba").err().unwrap().to_string().contains("needs 12288 free bytes"));
}

#[test]
fn object_cannot_be_changed_or_renamed_even_with_a_new_checksum() {
    let (keys, sealed) = (keys("ba"), seal("one", "label", SECRET, &keys("a")));
    let open = |name: &str, content: &[u8]| {
        let crc = crc32fast::hash(&[name.as_bytes(), content].concat());
        Object::parse(name, &[content, &crc.to_le_bytes()].concat())?.open(&keys)
    };
    let content = &sealed[..sealed.len() - 4];
    assert_eq!(open("one", content).unwrap(), SECRET);
    std::assert_matches!(open("two", content), Err(ObjectError::Corrupt(_)));
    for at in 0..content.len() {
        let mut changed = sealed.to_vec();
        changed[at] ^= 1;
        assert!(matches!(Object::parse("one", &changed), Err(ObjectError::Corrupt(_))));
        assert!(open("one", &changed[..content.len()]).is_err(), "byte {at}");
    }
}

#[test]
fn encrypted_file_needs_all_of_its_own_frames_in_order() {
    let chunks = [1, 2, 3].map(|byte| Bytes::from(vec![byte; 200_000]));
    let encrypt = || {
        Vec::from_iter(
            stream::encrypt(chunks.clone().map(Ok::<_, ()>).into_iter(), keys("a")).flatten(),
        )
    };
    let frames = [encrypt(), encrypt()].concat();
    let read = |order: &[usize]| {
        let file = Vec::from_iter(order.iter().flat_map(|index| frames[*index].clone()));
        let mut plain = Vec::new();
        Decryptor::new(&file[stream::MAGIC.len()..], keys("a"))
            .read_to_end(&mut plain)
            .map(|_| plain)
    };
    assert!(read(&[0, 1, 2, 3, 4]).unwrap() == chunks.concat());
    for order in
        [&[0, 1, 2, 3][..], &[0, 2, 1, 3, 4], &[0, 1, 3, 4], &[0, 6, 2, 3, 4], &[0, 1, 2, 3, 4, 4]]
    {
        assert!(read(order).is_err(), "{order:?}");
    }
}

#[test]
fn rekey_leaves_the_files_of_an_operator_alone() {
    let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
    for name in ["conure.db.bak", "conure.db.rekey", "log-2026.txt"] {
        disk.open(name).unwrap().write_at(0, b"plain").unwrap();
    }
    let keys = Keyring::parse("1".repeat(64).as_bytes(), || [7; 32]).unwrap();
    let encrypted = Rekey::plan(disk.clone(), &keys).unwrap().run().unwrap();
    assert_eq!(disk.list().unwrap(), ["conure.db.bak", "log-2026.txt"]);

    encrypted.open("new kind of file").unwrap().write_at(0, b"plain").unwrap();
    assert!(
        disk.open("new kind of file").unwrap().len().unwrap() > 5,
        "it has no encryption header"
    );
}
