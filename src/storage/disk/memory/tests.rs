//! Tests of power cuts, injected faults and a full disk.

use rand::SeedableRng;
use rand::rngs::StdRng;

use super::*;

fn read(disk: &MemDisk, name: &str) -> Vec<u8> {
    disk.contents().remove(name).unwrap_or_default()
}

/// Returns a disk with one durable file "a" of four sectors of 1s.
fn disk_of_ones() -> (MemDisk, Arc<dyn DiskFile>) {
    let disk = MemDisk::from_contents([("a".to_owned(), vec![1; 2048])].into());
    let file = disk.open("a").unwrap();
    (disk, file)
}

#[test]
fn power_cut_keeps_none_or_all_unsynced_writes() {
    for (cut, expected) in [(PowerCut::KeepNone, 1), (PowerCut::KeepAll, 2)] {
        let (disk, file) = disk_of_ones();
        file.write_at(0, &[2; 2048]).unwrap();
        let disk = disk.crash(cut);
        assert_eq!(read(&disk, "a"), [expected; 2048]);
    }
}

#[test]
fn random_power_cut_mixes_sectors_deterministically() {
    let image_of = |seed| {
        let (disk, file) = disk_of_ones();
        file.write_at(0, &[2; 2048]).unwrap();
        file.write_at(256, &[3; 1024]).unwrap();
        read(&disk.crash(PowerCut::ByChance(&mut StdRng::seed_from_u64(seed))), "a")
    };
    let images: Vec<Vec<u8>> = (0..200).map(image_of).collect();
    assert!(images.iter().any(|image| *image == [1; 2048]), "no cut lost both writes");
    assert!(
        images.iter().any(|image| image[0] == 2 && image[256..1280] == [3; 1024]),
        "no cut kept both writes"
    );
    assert!(
        images.iter().any(|image| image[0] == 1 && image[600] == 3),
        "no cut kept a later sector and lost an earlier one"
    );
    let torn = |image: &Vec<u8>| image[1536..].windows(2).any(|pair| pair[0] != pair[1]);
    assert!(images.iter().any(torn), "no cut tore a sector");
    assert_eq!(images[7], image_of(7));
}

#[test]
fn synced_data_survives_power_cuts() {
    for seed in 0..50 {
        let (disk, file) = disk_of_ones();
        file.write_at(100, &[4; 900]).unwrap();
        file.sync_data().unwrap();
        file.write_at(3000, &[5; 10]).unwrap();
        let disk = disk.crash(PowerCut::ByChance(&mut StdRng::seed_from_u64(seed)));
        assert_eq!(read(&disk, "a")[100..1000], [4; 900], "seed {seed}");
    }
}

#[test]
fn names_are_durable_only_after_sync_dir() {
    let disk = MemDisk::new();
    disk.open("kept").unwrap();
    disk.open("removed").unwrap();
    disk.sync_dir().unwrap();
    disk.open("lost").unwrap();
    disk.rename("kept", "renamed").unwrap();
    disk.remove("removed").unwrap();
    let disk = disk.crash(PowerCut::KeepNone);
    assert_eq!(disk.list().unwrap(), ["kept", "removed"]);
}

#[test]
fn surviving_rename_applies_to_the_same_inode() {
    for seed in 0..50 {
        let disk = MemDisk::new();
        disk.open("a").unwrap();
        disk.remove("a").unwrap();
        let second = disk.open("a").unwrap();
        second.write_at(0, b"second").unwrap();
        second.sync_data().unwrap();
        disk.rename("a", "b").unwrap();
        let disk = disk.crash(PowerCut::ByChance(&mut StdRng::seed_from_u64(seed)));
        let contents = disk.contents();
        let named_b = contents.get("b");
        assert!(named_b.is_none_or(|content| content == b"second"), "seed {seed}");
        let count = contents.values().filter(|content| *content == b"second").count();
        assert!(count <= 1, "seed {seed}: a file must have only one name");
    }
}

#[test]
fn crash_fences_old_handles() {
    let (old, file) = disk_of_ones();
    let new = old.crash(PowerCut::KeepAll);
    assert!(file.write_at(0, &[9]).is_err());
    assert!(file.sync_data().is_err());
    assert!(old.open("a").is_err());
    assert!(old.remove("a").is_err());
    assert_eq!(read(&new, "a"), [1; 2048]);
}

#[test]
fn injected_fault_fires_once_and_writes_half() {
    let (disk, file) = disk_of_ones();
    disk.fail(Calls::Write, 1, Fault::Error(io::ErrorKind::Other));
    file.write_at(0, &[2; 4]).unwrap();
    file.sync_data().unwrap();
    assert!(file.write_at(8, &[2; 4]).is_err());
    file.write_at(16, &[2; 4]).unwrap();
    assert_eq!(
        read(&disk, "a")[..20],
        [2, 2, 2, 2, 1, 1, 1, 1, 2, 2, 1, 1, 1, 1, 1, 1, 2, 2, 2, 2]
    );
}

#[test]
fn retry_of_failed_sync_does_not_persist_data() {
    let (disk, file) = disk_of_ones();
    disk.fail(Calls::Sync, 0, Fault::SyncForgets);
    file.write_at(0, &[2; 2048]).unwrap();
    assert!(file.sync_data().is_err());
    file.sync_data().unwrap();
    assert_eq!(read(&disk, "a"), [2; 2048]);
    assert_eq!(read(&disk.crash(PowerCut::KeepAll), "a"), [1; 2048]);
}

#[test]
fn full_disk_accepts_partial_write() {
    let (disk, file) = disk_of_ones();
    disk.set_capacity(Some(2050));
    let error = file.write_at(2048, &[2; 4]).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    assert_eq!(file.len().unwrap(), 2050);
    assert_eq!(file.allocate(4096).unwrap_err().kind(), io::ErrorKind::StorageFull);
    file.write_at(0, &[2; 2048]).unwrap();
}

#[test]
fn calls_fail_after_power_loss_until_restart() {
    let (disk, file) = disk_of_ones();
    disk.cut_power_after(1);
    file.write_at(0, &[2]).unwrap();
    assert!(file.sync_data().is_err());
    assert!(disk.list().is_err());
    let disk = disk.crash(PowerCut::KeepNone);
    assert_eq!(disk.list().unwrap(), ["a"]);
    assert_eq!(disk.calls(), 1);
}

#[test]
fn flipped_bit_survives_crash() {
    let (disk, _) = disk_of_ones();
    disk.flip_bit("a", 5, 7);
    assert_eq!(read(&disk.crash(PowerCut::KeepNone), "a")[5], 0x81);
}

#[test]
fn fork_copies_unsynced_changes_and_is_independent() {
    let (disk, file) = disk_of_ones();
    file.write_at(0, &[2; 512]).unwrap();
    disk.open("b").unwrap().write_at(0, b"new").unwrap();
    disk.rename("a", "c").unwrap();

    let fork = disk.fork();
    let other = fork.open("c").unwrap();
    other.write_at(512, &[3; 512]).unwrap();
    file.write_at(1024, &[4; 512]).unwrap();
    assert_eq!(read(&fork, "c"), [[2; 512], [3; 512], [1; 512], [1; 512]].concat());
    assert_eq!(read(&disk, "c"), [[2; 512], [1; 512], [4; 512], [1; 512]].concat());

    // On both disks only the original contents were durable, under the name "a".
    for disk in [&disk.fork(), &fork.fork(), &disk, &fork] {
        let contents = disk.crash(PowerCut::KeepNone).contents();
        assert_eq!(contents, [("a".to_owned(), vec![1; 2048])].into());
    }
}

#[test]
fn fork_preserves_identity_of_renamed_file() {
    let (disk, _) = disk_of_ones();
    disk.rename("a", "b").unwrap();
    let fork = disk.fork();
    fork.open("b").unwrap().write_at(0, &[2; 2048]).unwrap();
    fork.sync_dir().unwrap();
    let contents = fork.crash(PowerCut::KeepAll).contents();
    assert_eq!(contents, [("b".to_owned(), vec![2; 2048])].into());
}

#[test]
fn process_restart_keeps_unsynced_data_and_fences_handles() {
    let (disk, file) = disk_of_ones();
    disk.fail(Calls::Write, 1, Fault::Error(io::ErrorKind::Other));
    file.write_at(0, &[2; 512]).unwrap();
    let after = disk.restart_process();
    assert!(
        file.write_at(0, &[3]).is_err() && disk.open("a").is_err(),
        "handles of the killed process must be fenced"
    );
    assert_eq!((read(&after, "a")[0], after.faults_left()), (2, 0));
    // The write is still unsynced, so a power cut can lose it.
    assert_eq!(read(&after.crash(PowerCut::KeepNone), "a"), [1; 2048]);
}

#[test]
fn planned_faults_can_be_cleared() {
    let (disk, file) = disk_of_ones();
    disk.fail(Calls::Sync, 0, Fault::SyncForgets);
    disk.cut_power_after(1);
    disk.clear_faults();
    file.write_at(0, &[2]).unwrap();
    file.sync_data().unwrap();
    assert_eq!(disk.faults_left(), 0);
}
