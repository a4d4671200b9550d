//! Conformance tests, run against all four implementations of `Disk`.

use std::io::ErrorKind;

use std::sync::Arc;

use super::{Disk, FileDisk, MemDisk, OverlayDisk, SplitDisk};

/// Runs `test` on an empty disk of each kind.
fn on_every_disk(test: impl Fn(&dyn Disk)) {
    let directory = tempfile::tempdir().unwrap();
    test(&FileDisk::open(directory.path()).unwrap());
    test(&MemDisk::new());
    test(&OverlayDisk::new(Arc::new(MemDisk::new())).unwrap());
    test(&SplitDisk::new(Arc::new(MemDisk::new()), Arc::new(MemDisk::new())));
}

#[test]
fn write_past_end_zero_fills_the_gap() {
    on_every_disk(|disk| {
        let file = disk.open("a").unwrap();
        file.write_at(3, b"xyz").unwrap();
        let mut bytes = [1; 6];
        file.read_at(0, &mut bytes).unwrap();
        assert_eq!(&bytes, b"\0\0\0xyz");
        assert_eq!(file.len().unwrap(), 6);
        file.sync_data().unwrap();
    });
}

#[test]
fn nonblocking_read_returns_the_data_or_would_block() {
    on_every_disk(|disk| {
        let file = disk.open("a").unwrap();
        file.write_at(0, b"abcdef").unwrap();
        file.read_ahead(2, 4_096);
        let mut bytes = [0; 3];
        match file.try_read_at(2, &mut bytes) {
            Ok(()) => assert_eq!(&bytes, b"cde"),
            Err(error) => assert_eq!(error.kind(), ErrorKind::WouldBlock),
        }
        file.try_read_at(4, &mut bytes).expect_err("a short read must fail");
    });
}

#[test]
fn read_past_end_is_unexpected_eof() {
    on_every_disk(|disk| {
        let file = disk.open("a").unwrap();
        file.write_at(0, b"abc").unwrap();
        assert_eq!(file.read_at(1, &mut [0; 3]).unwrap_err().kind(), ErrorKind::UnexpectedEof);
        assert_eq!(file.read_at(9, &mut [0; 1]).unwrap_err().kind(), ErrorKind::UnexpectedEof);
        file.read_at(3, &mut []).unwrap();
    });
}

#[test]
fn truncated_file_extends_with_zeros() {
    on_every_disk(|disk| {
        let file = disk.open("a").unwrap();
        file.write_at(0, b"abcdef").unwrap();
        file.set_len(2).unwrap();
        file.set_len(4).unwrap();
        let mut bytes = [1; 4];
        file.read_at(0, &mut bytes).unwrap();
        assert_eq!(&bytes, b"ab\0\0");
        assert_eq!(file.len().unwrap(), 4);
    });
}

#[test]
fn allocate_extends_file_and_keeps_contents() {
    on_every_disk(|disk| {
        let file = disk.open("a").unwrap();
        file.write_at(0, b"abc").unwrap();
        file.allocate(10_000).unwrap();
        assert_eq!(file.len().unwrap(), 10_000);
        file.allocate(100).unwrap();
        file.allocate(0).unwrap();
        assert_eq!(file.len().unwrap(), 10_000);
        let mut bytes = [1; 5];
        file.read_at(0, &mut bytes).unwrap();
        assert_eq!(&bytes, b"abc\0\0");
    });
}

#[test]
fn list_rename_and_remove() {
    on_every_disk(|disk| {
        for name in ["b", "a", "c"] {
            disk.open(name).unwrap().write_at(0, name.as_bytes()).unwrap();
        }
        assert_eq!(disk.list().unwrap(), ["a", "b", "c"]);
        disk.rename("a", "c").unwrap();
        disk.remove("b").unwrap();
        disk.sync_dir().unwrap();
        assert_eq!(disk.list().unwrap(), ["c"]);
        let mut byte = [0];
        disk.open("c").unwrap().read_at(0, &mut byte).unwrap();
        assert_eq!(&byte, b"a");
        assert_eq!(disk.rename("b", "d").unwrap_err().kind(), ErrorKind::NotFound);
        assert_eq!(disk.remove("b").unwrap_err().kind(), ErrorKind::NotFound);
    });
}

#[test]
fn handle_survives_rename_and_removal() {
    on_every_disk(|disk| {
        let file = disk.open("a").unwrap();
        file.write_at(0, b"1").unwrap();
        disk.rename("a", "b").unwrap();
        file.write_at(1, b"2").unwrap();
        let mut bytes = [0; 2];
        disk.open("b").unwrap().read_at(0, &mut bytes).unwrap();
        assert_eq!(&bytes, b"12");
        disk.remove("b").unwrap();
        file.read_at(0, &mut bytes).unwrap();
        assert_eq!(&bytes, b"12");
        assert_eq!(disk.open("b").unwrap().len().unwrap(), 0);
    });
}

#[test]
fn only_plain_names_are_accepted() {
    on_every_disk(|disk| {
        for name in ["", ".", "..", "a/b", "/a", "LOCK"] {
            let error = disk.open(name).err().expect(name);
            assert_eq!(error.kind(), ErrorKind::InvalidInput, "{name:?}");
        }
    });
}

#[test]
fn empty_disk_has_free_space() {
    on_every_disk(|disk| assert!(disk.free_bytes().unwrap() > 0));
}
