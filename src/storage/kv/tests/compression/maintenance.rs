//! Tests of repeated compactions, and of a corrupt dictionary.

use super::*;

#[test]
fn compaction_skips_the_values_that_an_earlier_one_could_not_compress() {
    let mut driver = new_store(Compression::Off);
    (0..40).for_each(|number| {
        drop(driver.put_bytes(&format!("r/{}", number % 30), random_bytes(number, 100_000)))
    });
    let steps_with = |driver: &mut Driver, setting| {
        driver.kv.set_compression(setting);
        let first = driver.kv.begin_recompression().unwrap();
        let (mut job, mut steps) = (first, 0);
        while let Some(next) = job {
            (job, steps) = (driver.step(next), steps + 1);
        }
        steps
    };
    let first = steps_with(&mut driver, Compression::Value);
    assert!(steps_with(&mut driver, Compression::Value) + 5 < first);

    driver.kv.set_compression(Compression::Off);
    driver.put_bytes("new", vec![0; 1_000_000].into());
    driver.recompress(Compression::Value);
    let percent = driver.percent();
    assert!(percent < 90, "a later value is tried");
    driver.recompress(Compression::Off);
    assert_eq!(driver.percent(), 100);
    driver.recompress(Compression::Value);
    assert_eq!(driver.percent(), percent, "so is one that was decompressed since");
}

#[test]
fn corrupt_dictionary_is_noticed_at_the_start_and_its_values_are_counted() {
    [Compression::Value, Compression::Dictionary]
        .into_iter()
        .for_each(recover_from_corrupt_dictionary);
}

fn recover_from_corrupt_dictionary(setting: Compression) {
    let disk = MemDisk::new();
    let mut driver = Driver::with_compression(&disk, Compression::Dictionary, NEWEST_LEVEL);
    driver.put_sessions(0..2_000, 2_000);
    driver.recompress(Compression::Dictionary);
    assert!(driver.dictionaries() == 1 && !driver.kv.reader().has_corrupt_dictionary());
    let mut dictionaries = driver
        .snapshot()
        .snapshot
        .range(SYSTEM, KeyRange::prefix("compression/dictionary/"))
        .keys();
    let dictionary = driver
        .snapshot()
        .snapshot
        .get(SYSTEM, &dictionaries.next().unwrap().unwrap())
        .unwrap()
        .unwrap();
    checkpoint(&mut driver.kv);
    let disk = disk.restart_process();
    let middle = &dictionary[dictionary.len() / 4..][..64];
    let offset = disk.contents()[crate::storage::kv::FILE].windows(64).position(|it| it == middle);
    disk.flip_bit(crate::storage::kv::FILE, offset.unwrap() as u64, 0);

    let findings = survey(&(Arc::new(disk.clone()) as Arc<dyn Disk>), &|_, _| {}).unwrap().findings;
    std::assert_matches!(&findings[..], [it] if it.problem.contains("so 2000 values"));
    let mut driver = Driver { kv: open(&disk), next_index: driver.next_index };
    driver.kv.set_compression(setting);
    assert!(driver.kv.reader().has_corrupt_dictionary());

    driver.apply(Operation::Retain(Retention { changes: 1, bytes: 1 << 20, age_ms: None }));
    driver.apply(Operation::DeleteRange { range: KeyRange::prefix("s/") });
    while driver.snapshot().kept_changes().0 > 1 {
        driver.put_bytes("other", "1".into());
    }
    driver.recompress(setting);
    assert!(!driver.kv.reader().has_corrupt_dictionary());
}
