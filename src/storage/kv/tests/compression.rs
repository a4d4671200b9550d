//! Tests of compressed values. `model::machine` also changes the setting and recompresses between its random entries.

mod maintenance;

use super::model::plain_contents;
use super::*;
use crate::eventual::Origin;
use crate::eventual::step::Step;
use crate::storage::compression::MAX_DICTIONARIES;
use crate::storage::compression::tests::{random_bytes, session};
use crate::storage::inspect::survey::survey;
use crate::storage::kv::layout::{self, EncodedRecord};
use crate::storage::kv::{CHANGES, KV, Recompression, SYSTEM};

impl Driver {
    fn with_compression(disk: &MemDisk, setting: Compression, level: Level) -> Driver {
        let mut driver = Driver { kv: open(disk), next_index: 0 };
        driver.kv.set_compression(setting);
        driver.apply(Operation::Raise { level });
        driver
    }

    fn put_bytes(&mut self, name: &str, value: Bytes) -> Outcome {
        let (condition, lifetime) = (Condition::None, Lifetime::Unbounded);
        self.apply(Operation::Put { key: key(name), value, condition, lifetime })
    }

    fn put_sessions(&mut self, numbers: std::ops::Range<u64>, keys: u64) {
        for number in numbers {
            self.put_bytes(&format!("s/{:04}", number % keys), session(number));
        }
    }

    fn step(&mut self, mut job: Recompression) -> Option<Recompression> {
        job.prepare().unwrap();
        self.kv.commit_recompression(job).unwrap()
    }

    fn recompress(&mut self, setting: Compression) {
        self.kv.set_compression(setting);
        let mut job = self.kv.begin_recompression().unwrap();
        while let Some(next) = job {
            job = self.step(next);
        }
    }

    /// Returns the stored size as a percentage of the plain size.
    fn percent(&self) -> u64 {
        let size = self.snapshot().data_size().unwrap().unwrap();
        100 * size.stored_bytes / size.plain_bytes
    }

    fn dictionaries(&self) -> usize {
        self.snapshot().dictionary_count().unwrap()
    }
}

fn new_store(setting: Compression) -> Driver {
    Driver::with_compression(&MemDisk::new(), setting, NEWEST_LEVEL)
}

/// Runs `script` with and without compression, and compares the results and the states.
fn assert_same_results<T: PartialEq + std::fmt::Debug>(script: impl Fn(&mut Driver) -> T) -> T {
    let [mut plain, mut compressed] = [Compression::Off, Compression::Value].map(new_store);
    let result = script(&mut plain);
    assert!(script(&mut compressed) == result, "the results differ");
    assert_eq!(
        compressed.snapshot().plain_digest().unwrap(),
        plain.snapshot().plain_digest().unwrap()
    );
    compressed.kv.store.check().unwrap();
    result
}

#[test]
fn nothing_is_compressed_below_its_level() {
    let mut driver = Driver::with_compression(&MemDisk::new(), Compression::Dictionary, 12 - 1);
    driver.put_sessions(0..100, 100);
    driver.recompress(Compression::Dictionary);
    assert_eq!((driver.percent(), driver.dictionaries()), (100, 0));
    driver.apply(Operation::Raise { level: NEWEST_LEVEL });
    assert_eq!(driver.percent(), 100);
    driver.put_sessions(100..200, 200);
    assert!(driver.percent() < 90);
}

#[test]
fn history_is_trimmed_by_plain_bytes() {
    let oldest = assert_same_results(|driver| {
        driver.apply(Operation::Retain(Retention { changes: 1_000, bytes: 100_000, age_ms: None }));
        for number in 0..100 {
            driver.put_bytes(
                &format!("k/{}", number % 7),
                vec![number; 100 * usize::from(number)].into(),
            );
        }
        driver.apply(Operation::DeleteRange { range: KeyRange::prefix("k/") });
        driver.put_bytes("k/last", vec![0; 50_000].into());
        driver.snapshot().oldest_revision()
    });
    assert!(oldest > 80, "{oldest}");
}

#[test]
fn transaction_reads_are_truncated_by_plain_bytes() {
    let outcome = assert_same_results(|driver| {
        for number in 0..20 {
            driver.put_bytes(&format!("k/{number}"), vec![0; MAX_TXN_RESULT_BYTES / 10].into());
        }
        let read = TxnOp::Range {
            range: KeyRange::prefix("k/"),
            limit: 1_000,
            reverse: false,
            keys_only: false,
        };
        driver.apply(Operation::Txn(Txn::new(vec![], vec![read], vec![]).unwrap()))
    });
    let Outcome::Txn { results, .. } = outcome else { panic!("not a transaction") };
    std::assert_matches!(&results[..], [TxnResult::Found { has_more: true, items }] if items.len() == 9);
}

#[test]
fn lack_of_space_discards_history_on_all_nodes_or_none() {
    let oldest = [30_000, 100_000].map(|space_bytes| {
        assert_same_results(|driver| {
            driver.apply(Operation::Retain(Retention {
                changes: 10,
                bytes: 1 << 20,
                age_ms: None,
            }));
            driver.apply(Operation::BoundHistory(HistoryBounds {
                space_bytes: Some(space_bytes),
                ..Default::default()
            }));
            for number in 0..30 {
                driver.put_bytes(&format!("k/{number}"), vec![0; 3_000 + 300 * number].into());
            }
            driver.apply(Operation::DeleteRange { range: KeyRange::prefix("k/") });
            driver.snapshot().revision() - driver.snapshot().oldest_revision()
        })
    });
    assert_eq!(oldest, [0, 1]);
}

/// The head of a wide record with all optional fields leaves a change no space for a key that otherwise fits.
#[test]
fn longest_heads_and_keys_move_to_history() {
    let value = |seed| Bytes::from([random_bytes(seed, 9_000), vec![0; 9_000].into()].concat());
    assert_same_results(|driver| {
        let names = Vec::from_iter((209..=216).map(|len| "k".repeat(len)));
        let put_all = |driver: &mut Driver, seed| {
            let put = |name: &String| TxnOp::Put {
                key: key(name),
                value: value(seed),
                lifetime: Lifetime::Ttl { ms: 9 },
            };
            driver.apply(Operation::Txn(
                Txn::new(
                    vec![],
                    names.iter().rev().chain([&"first".into()]).rev().map(put).collect(),
                    vec![],
                )
                .unwrap(),
            ));
        };
        let mut txn = driver.kv.store.begin();
        let metadata =
            layout::KvMetadata { revision: 1 << 48, ..layout::KvMetadata::decode(txn.metadata()) };
        metadata.put(&mut txn);
        txn.commit().unwrap();
        put_all(driver, 1);
        put_all(driver, 2);
        driver.apply(Operation::DeleteRange { range: KeyRange::prefix("k") });
        for (name, seed) in names.iter().flat_map(|name| [(name, 1), (name, 2)]) {
            assert_eq!(
                driver.snapshot().get_at(&key(name), (1 << 48) + seed).unwrap().unwrap().value,
                value(seed)
            );
        }
        driver.recompress(Compression::Off);
        assert_eq!(driver.percent(), 100);
    });
}

#[test]
fn recompression_converts_between_all_settings() {
    let mut driver = new_store(Compression::Off);
    driver.put_sessions(0..1_500, 1_000);
    let (contents, old) = (plain_contents(&driver.snapshot()), driver.snapshot());
    use Compression::{Dictionary, Off, Value};
    for setting in [Value, Dictionary, Dictionary, Value, Off, Dictionary, Off] {
        let (before, pinned) = (driver.percent(), driver.snapshot());
        driver.kv.set_compression(setting);
        assert_eq!(driver.percent(), before);
        driver.recompress(setting);
        let expected = match setting {
            Off => 100..101,
            Value => 40..70,
            Dictionary => 5..20,
        };
        assert!(expected.contains(&driver.percent()), "{setting:?}: {} %", driver.percent());
        assert_eq!(driver.dictionaries(), usize::from(setting == Dictionary));
        assert!(
            plain_contents(&driver.snapshot()) == contents && plain_contents(&pinned) == contents
        );
    }
    assert_eq!(driver.snapshot().metadata(), old.metadata());
}

#[test]
fn writes_during_a_recompression_need_no_removed_dictionary() {
    for is_eventual in [false, true] {
        let disk = MemDisk::new();
        let [mut plain, mut driver] = [
            new_store(Compression::Off),
            Driver::with_compression(&disk, Compression::Off, NEWEST_LEVEL),
        ];
        for driver in [&mut plain, &mut driver] {
            if is_eventual {
                driver.apply(Operation::Replica(Step::Begin { origin: Origin::new(1, 0) }.into()));
            }
            driver.apply(Operation::Retain(Retention {
                changes: 1_500,
                bytes: 1 << 30,
                age_ms: None,
            }));
            driver.put_sessions(0..2_000, 1_000);
        }
        driver.recompress(Compression::Dictionary);
        let (mut job, mut number) = (driver.kv.begin_recompression().unwrap(), 2_000);
        while let Some(mut next) = job {
            next.prepare().unwrap();
            for driver in [&mut plain, &mut driver] {
                for offset in 0..40 {
                    driver.put_sessions(number + 25 * offset..number + 25 * offset + 1, 1_000);
                }
                let name = key(&format!("s/{:04}", (number + 10) % 1_000));
                driver.apply(Operation::Delete { key: name, condition: Condition::None });
            }
            (job, number) = (driver.kv.commit_recompression(next).unwrap(), number + 1);
        }
        checkpoint(&mut driver.kv);
        // A new process has no dictionary in its cache.
        let reopened = open(&disk.crash(PowerCut::KeepNone)).reader().snapshot();
        assert_eq!(reopened.dictionary_count().unwrap(), 1);
        assert_eq!(reopened.plain_digest().unwrap(), plain.snapshot().plain_digest().unwrap());
    }
}

#[test]
fn only_the_newest_recompression_commits() {
    let mut driver = new_store(Compression::Dictionary);
    driver.put_sessions(0..100, 100);
    let mut first = driver.kv.begin_recompression().unwrap().unwrap();
    while driver.dictionaries() == 0 {
        first = driver.step(first).unwrap();
    }
    first.prepare().unwrap();
    driver.recompress(Compression::Dictionary);
    let txn = driver.kv.stats().txn;
    assert!(driver.kv.commit_recompression(first).unwrap().is_none());
    assert_eq!(driver.kv.stats().txn, txn);

    let before_snapshot = driver.kv.begin_recompression().unwrap().unwrap();
    install(driver.snapshot(), &mut driver.kv);
    assert!(driver.step(before_snapshot).is_none());
}

#[test]
fn interrupted_recompressions_leave_a_limited_number_of_dictionaries() {
    let mut driver = new_store(Compression::Dictionary);
    driver.put_sessions(0..50, 50);
    for round in 1..MAX_DICTIONARIES + 2 {
        let mut job = driver.kv.begin_recompression().unwrap().unwrap();
        while driver.dictionaries() < round.min(MAX_DICTIONARIES) {
            job = driver.step(job).unwrap();
        }
        driver.put_sessions(round as u64..round as u64 + 1, 50);
    }
    assert_eq!(driver.dictionaries(), MAX_DICTIONARIES);
    let digest = driver.snapshot().plain_digest().unwrap();
    driver.recompress(Compression::Dictionary);
    assert_eq!((driver.dictionaries(), driver.snapshot().plain_digest().unwrap()), (1, digest));
}

#[test]
fn snapshot_brings_its_own_dictionary_under_the_same_id() {
    let [mut source, mut target] = [Compression::Dictionary; 2].map(new_store);
    source.put_sessions(0..100, 100);
    for number in 0..100 {
        target.put_bytes(
            &format!("t/{number}"),
            [random_bytes(0, 500), random_bytes(number + 1, 20)].concat().into(),
        );
    }
    for driver in [&mut source, &mut target] {
        driver.recompress(Compression::Dictionary);
        assert_eq!(driver.dictionaries(), 1);
    }
    let (pinned, value) = (target.snapshot(), target.value("t/7"));
    install(source.snapshot(), &mut target.kv);
    source.put_sessions(100..200, 200);
    target.put_sessions(100..200, 200);
    assert_eq!(
        target.snapshot().plain_digest().unwrap(),
        source.snapshot().plain_digest().unwrap()
    );
    assert_eq!(target.percent(), source.percent());
    assert_eq!(pinned.get(&key("t/7")).unwrap().map(|record| record.value), value);
}

#[test]
fn value_that_cannot_be_decoded_is_corruption() {
    let damages: [fn(&mut Driver, &mut EncodedRecord); 3] = [
        |_, record| record.value.plain_len = Some(u32::MAX),
        |_, record| record.value.bytes.truncate(20),
        |driver, _| {
            let mut txn = driver.kv.store.begin();
            assert_eq!(
                txn.delete_range(SYSTEM, KeyRange::prefix("compression/dictionary/")).unwrap(),
                1
            );
            txn.commit().unwrap();
        },
    ];
    for damage in damages {
        let disk = MemDisk::new();
        let mut driver = Driver::with_compression(&disk, Compression::Off, NEWEST_LEVEL);
        driver.put_sessions(0..100, 100);
        driver.recompress(Compression::Dictionary);
        let stored = driver.snapshot().snapshot.get_stored(KV, b"s/0007").unwrap().unwrap();
        let mut record = EncodedRecord::parse(stored).unwrap();
        damage(&mut driver, &mut record);
        let mut txn = driver.kv.store.begin();
        txn.put_parts(KV, b"s/0007", &record.head(), &record.value.bytes).unwrap();
        txn.commit().unwrap();
        checkpoint(&mut driver.kv);

        let restart = || Driver {
            kv: open(&MemDisk::from_contents(disk.contents())),
            next_index: driver.next_index,
        };
        let reading = restart();
        assert!(reading.snapshot().get(&key("s/0007")).unwrap_err().is_corrupt());
        assert!(reading.kv.reader().damage().is_some());

        let mut applying = restart();
        let compare =
            Compare { key: key("s/0007"), is: Relation::Equal, to: Operand::Value(Bytes::new()) };
        let entry =
            applying.entry(None, Operation::Txn(Txn::new(vec![compare], vec![], vec![]).unwrap()));
        assert!(applying.kv.apply(vec![entry]).unwrap_err().is_corrupt());
        assert!(applying.kv.reader().damage().is_some());

        let affected = |disk: MemDisk| {
            let findings = survey(&(Arc::new(disk) as Arc<dyn Disk>), &|_, _| {}).unwrap().findings;
            Vec::from_iter(
                findings.into_iter().filter_map(|it| it.tree).map(|(tree, keys)| (tree, keys.low)),
            )
        };
        assert!(
            affected(MemDisk::from_contents(disk.contents())).contains(&(KV, b"s/0007".to_vec()))
        );
        driver.put_bytes("s/0007", Bytes::new());
        checkpoint(&mut driver.kv);
        assert!(
            affected(MemDisk::from_contents(disk.contents()))
                .iter()
                .any(|(tree, _)| *tree == CHANGES)
        );
    }
}

#[test]
fn released_decoder_returns_the_plain_value_or_an_error() {
    let mut driver = new_store(Compression::Value);
    driver.put_sessions(0..100, 100);
    let decode = |driver: &Driver| {
        layout::decode_record(
            driver.snapshot().snapshot.get_stored(KV, b"s/0007").unwrap().unwrap(),
        )
    };
    assert_eq!(decode(&driver).unwrap().record.value, session(7));
    driver.recompress(Compression::Dictionary);
    assert!(decode(&driver).is_err());
}
