//! A store whose file has two terabytes, nearly all of them a hole.

use std::io;
use std::sync::Mutex;

use super::*;
use crate::storage::disk::DiskFile;
use crate::storage::inspect::survey::survey;
use crate::storage::pages::page::{PAGE_BYTES, PageRef};

const FILE_BYTES: u64 = 2 << 40;

/// A disk with only the store's file, which keeps the pages that were written and nothing else.
#[derive(Clone, Default)]
struct SparseDisk(Arc<SparseFile>);

#[derive(Default)]
struct SparseFile {
    pages: Mutex<BTreeMap<u64, Vec<u8>>>,
    len: Mutex<u64>,
}

impl Disk for SparseDisk {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        assert_eq!(name, FILE);
        Ok(self.0.clone())
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(vec![FILE.into()])
    }

    fn rename(&self, _: &str, _: &str) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync_dir(&self) -> io::Result<()> {
        Ok(())
    }

    fn free_bytes(&self) -> io::Result<u64> {
        Ok(u64::MAX)
    }

    fn locate(&self, name: &str) -> String {
        name.into()
    }
}

impl DiskFile for SparseFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let pages = self.pages.lock().unwrap();
        for (offset, part) in (offset..).step_by(PAGE_BYTES).zip(buffer.chunks_mut(PAGE_BYTES)) {
            part.copy_from_slice(
                &pages.get(&offset).map_or(&[0; PAGE_BYTES][..], Vec::as_slice)[..part.len()],
            );
        }
        Ok(())
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        assert!(offset.is_multiple_of(PAGE_BYTES as u64));
        let parts = (offset..).step_by(PAGE_BYTES).zip(data.chunks(PAGE_BYTES).map(<[u8]>::to_vec));
        self.pages.lock().unwrap().extend(parts);
        self.allocate(offset + data.len() as u64)
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(*self.len.lock().unwrap())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.pages.lock().unwrap().split_off(&len);
        *self.len.lock().unwrap() = len;
        Ok(())
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.set_len(len.max(self.len()?))
    }
}

/// Runs `write` while the first two terabytes of the file are taken, so that its pages lie beyond them.
fn near_the_end(store: &mut Store, write: impl FnOnce(&mut Store)) {
    let mut taken = Vec::new();
    for span in [(FILE_BYTES / PAGE_BYTES as u64) as u32, 1] {
        loop {
            let number = store.draft.freemap.allocate(span, &*store.pager).unwrap();
            let extent = PageRef { number, birth: 0, span };
            taken.push(extent);
            if extent.end() * PAGE_BYTES as u64 >= FILE_BYTES {
                break;
            }
        }
    }
    write(store);
    taken.into_iter().for_each(|extent| store.draft.freemap.free(extent));
}

#[test]
fn store_of_two_terabytes_is_written_near_its_end_reopened_and_checked() {
    let sparse = SparseDisk::default();
    let empty = MemDisk::new();
    drop(open_without_spills(&empty));
    sparse.0.write_at(0, &empty.contents()[FILE]).unwrap();
    let (disk, rng): (Arc<dyn Disk>, _) = (Arc::new(sparse.clone()), &mut rng(1));
    let open = || Store::open(&disk, FILE, StoreOptions::default()).unwrap();
    let tree = TreeId::new(7);
    let model = Model::from_iter(
        (0..500_usize).map(|nth| (nth.to_be_bytes().to_vec(), random_bytes(rng, nth * 40))),
    );
    let mut store = open();
    near_the_end(&mut store, |store| {
        let mut txn = store.begin();
        model.iter().for_each(|(key, value)| assert!(!txn.put(tree, key, value).unwrap()));
        txn.commit().unwrap();
    });
    checkpoint(&mut store).unwrap();
    let pages_beyond = sparse.0.pages.lock().unwrap().range(FILE_BYTES..).count();
    assert!(store.stats().file_bytes > FILE_BYTES && pages_beyond > 1_000, "{pages_beyond}");

    for round in 0..2_u8 {
        drop(store);
        store = open();
        for (key, value) in &model {
            assert_eq!(store.snapshot().get(tree, key).unwrap().unwrap(), value);
        }
        let mut txn = store.begin();
        assert_eq!(txn.put(tree, b"later", &[round]).unwrap(), round == 1);
        txn.commit().unwrap();
        checkpoint(&mut store).unwrap();
    }
    assert_eq!(store.check().unwrap().entries, 501);
    drop(store);
    let survey = survey(&disk, &|_, _| {}).unwrap();
    assert!(
        survey.findings.is_empty() && survey.store.unwrap().file_bytes > FILE_BYTES,
        "{:?}",
        survey.findings
    );
}
