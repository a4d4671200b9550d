//! The directory of a memory disk, and the effect of a power cut on it.
//!
//! Any creation, rename or removal since the last directory sync may be lost, each atomically and independently of the
//! others. This is more than a journalling file system loses, and the most that the `Disk` trait allows. Each change
//! applies to a file, not to a name: a surviving rename gives the new name to the file that was renamed, even if the
//! creation of its old name was lost, and a file never has two names.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};

use super::image::FileImage;
use super::{PowerCut, image};

pub(super) type Inode = Arc<Mutex<FileImage>>;

/// The mapping from names to files.
pub(super) struct Names {
    live: BTreeMap<String, Inode>,
    durable: BTreeMap<String, Inode>,
    /// The changes that turn `durable` into `live`, oldest first.
    unsynced: Vec<NameChange>,
}

pub(super) enum NameChange {
    /// The file was created with this name, or renamed to it.
    SetName { name: String, inode: Inode },
    /// The file was removed.
    Remove { inode: Inode },
}

impl Names {
    /// Creates a directory whose entries are durable.
    pub(crate) fn durable(names: BTreeMap<String, Inode>) -> Names {
        Names { live: names.clone(), durable: names, unsynced: Vec::new() }
    }

    /// Returns a directory with the same names, which refer to copies of the files.
    pub(crate) fn fork(&self) -> Names {
        let mut copies: HashMap<*const Mutex<FileImage>, Inode> = HashMap::new();
        let mut copy = |inode: &Inode| -> Inode {
            let copied = || Arc::new(Mutex::new(image(inode).clone()));
            copies.entry(Arc::as_ptr(inode)).or_insert_with(copied).clone()
        };
        let mut copy_all = |names: &BTreeMap<String, Inode>| {
            names.iter().map(|(name, inode)| (name.clone(), copy(inode))).collect()
        };
        let (live, durable) = (copy_all(&self.live), copy_all(&self.durable));
        let unsynced = self.unsynced.iter().map(|change| match change {
            NameChange::SetName { name, inode } => {
                NameChange::SetName { name: name.clone(), inode: copy(inode) }
            }
            NameChange::Remove { inode } => NameChange::Remove { inode: copy(inode) },
        });
        Names { live, durable, unsynced: unsynced.collect() }
    }

    pub(crate) fn live(&self) -> &BTreeMap<String, Inode> {
        &self.live
    }

    pub(crate) fn change(&mut self, change: NameChange) {
        change.apply(&mut self.live);
        self.unsynced.push(change);
    }

    pub(crate) fn sync(&mut self) {
        self.durable = self.live.clone();
        self.unsynced.clear();
    }

    pub(crate) fn crash(&mut self, cut: &mut PowerCut<'_>) {
        for change in self.unsynced.drain(..) {
            if cut.keeps_name_change() {
                change.apply(&mut self.durable);
            }
        }
        self.live = self.durable.clone();
    }
}

impl NameChange {
    fn apply(&self, names: &mut BTreeMap<String, Inode>) {
        let (NameChange::SetName { inode, .. } | NameChange::Remove { inode }) = self;
        names.retain(|_, other| !Arc::ptr_eq(other, inode));
        if let NameChange::SetName { name, inode } = self {
            names.insert(name.clone(), inode.clone());
        }
    }
}
