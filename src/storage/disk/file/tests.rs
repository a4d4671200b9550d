//! Tests of what only a real directory has.

use super::*;

#[test]
fn lock_is_held_until_last_file_closes() {
    let temp_dir = tempfile::tempdir().unwrap();
    let path = temp_dir.path().join("new/data");
    let disk = FileDisk::open(&path).unwrap();
    let file = disk.open("a").unwrap();

    let error = FileDisk::open(&path).err().expect("the directory is locked");
    assert_eq!(error.kind(), io::ErrorKind::ResourceBusy);
    assert!(error.to_string().contains(path.to_str().unwrap()), "{error}");

    drop(disk);
    assert!(FileDisk::open(&path).is_err(), "an open file must keep the lock");
    drop(file);
    assert!(FileDisk::open(&path).is_ok());
}

#[test]
fn read_only_open_rejects_writes_and_excludes_writers() {
    let temp_dir = tempfile::tempdir().unwrap();
    let path = temp_dir.path().join("data");
    let absent = FileDisk::open_read_only(&path).err().expect("the directory does not exist");
    assert_eq!(absent.kind(), io::ErrorKind::NotFound);

    let writer = FileDisk::open(&path).unwrap();
    writer.open("a").unwrap().write_at(0, b"kept").unwrap();
    let error = FileDisk::open_read_only(&path).err().expect("a writer holds the lock");
    assert_eq!(error.kind(), io::ErrorKind::ResourceBusy);
    drop(writer);

    let disk = FileDisk::open_read_only(&path).unwrap();
    assert!(FileDisk::open_read_only(&path).is_ok(), "readers must share the lock");
    assert!(FileDisk::open(&path).is_err(), "a reader must exclude writers");
    let file = disk.open("a").unwrap();
    let mut bytes = [0; 4];
    file.read_at(0, &mut bytes).unwrap();
    assert_eq!(&bytes, b"kept");
    let kind = |result: io::Result<()>| result.unwrap_err().kind();
    assert_eq!(kind(disk.open("b").map(|_| ())), io::ErrorKind::NotFound);
    assert_eq!(kind(disk.remove("a")), io::ErrorKind::ReadOnlyFilesystem);
    assert_eq!(kind(disk.rename("a", "b")), io::ErrorKind::ReadOnlyFilesystem);
    assert!(file.write_at(0, b"lost").is_err() && file.set_len(0).is_err());
    assert_eq!(disk.list().unwrap(), ["a"]);
}

#[test]
fn files_are_accessible_to_owner_only() {
    use std::os::unix::fs::PermissionsExt;

    let temp_dir = tempfile::tempdir().unwrap();
    let path = temp_dir.path().join("data");
    let disk = FileDisk::open(&path).unwrap();
    disk.open("a").unwrap();
    for (path, mode) in [
        (path.clone(), 0o700),
        (path.join("a"), 0o600),
        (path.join(crate::storage::node_file::LOCK), 0o600),
    ] {
        let found = fs::metadata(&path).unwrap().permissions().mode() & 0o777;
        assert_eq!(found, mode, "{}", path.display());
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn unsupported_directory_sync_has_its_own_error() {
    // `/proc` rejects the sync, like a folder that a virtual machine shares with its host.
    let error = sync_directory(&File::open("/proc").unwrap()).unwrap_err();
    assert!(error.to_string().contains("keep the data on a local disk"), "{error}");
}

#[test]
fn lock_is_released_while_a_forked_child_has_its_descriptor() {
    let temporary = tempfile::tempdir().unwrap();
    let disk = FileDisk::open(temporary.path()).unwrap();
    let _inherited = disk.directory.lock.as_ref().unwrap().try_clone().unwrap();
    drop(disk);
    FileDisk::open(temporary.path()).unwrap();
}

#[test]
fn errors_name_the_path_and_keep_their_kind() {
    let temp_dir = tempfile::tempdir().unwrap();
    let disk = FileDisk::open(temp_dir.path()).unwrap();
    let error = disk.remove("absent").unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::NotFound);
    assert!(error.to_string().contains(&disk.locate("absent")), "{error}");
}

#[test]
fn zero_fill_preserves_contents() {
    let temp_dir = tempfile::tempdir().unwrap();
    let disk = FileDisk::open(temp_dir.path()).unwrap();
    let path = temp_dir.path().join("a");
    let file = File::options().create_new(true).read(true).write(true).open(path).unwrap();
    let file = OpenFile {
        device: Arc::default(),
        directory: disk.directory.clone(),
        name: "a".to_owned(),
        file,
    };
    file.write_at(0, b"kept").unwrap();
    let len = 2 * ZEROS_BYTES as u64 + 5;
    file.write_zeros_up_to(len).unwrap();
    let mut bytes = vec![1; len as usize];
    file.read_at(0, &mut bytes).unwrap();
    assert_eq!(&bytes[..4], b"kept");
    assert!(bytes[4..].iter().all(|&byte| byte == 0));
    assert_eq!(file.len().unwrap(), len);
}
