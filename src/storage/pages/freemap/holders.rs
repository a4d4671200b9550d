//! Holders: the roots that are still in use, and the dead pages that they keep from being reused.
//!
//! A page of a copy-on-write tree lives from the transaction that created it (its *birth*) to the one that replaced it
//! (its *death*). It belongs to every root in `birth..death`, and may be reused once no such root is held. The holders
//! are the roots pinned by snapshots, the durable root, and the root of a checkpoint in flight.
//!
//! When a page dies, the free map finds the *newest* holder older than its death. If that holder is also older than the
//! page's birth, no held root contains the page. This is the common case: most pages of a busy store are born and die
//! between two holders. Otherwise the page is attached to that holder, and when the holder is released, the search is
//! repeated among the older ones. No scan is needed, and an old reader keeps only the pages that it can see from being
//! reused. A single "oldest reader" watermark would instead keep every page that died after that reader began.
//!
//! New holders only ever appear at the newest committed root, which contains no dead pages. A page that found no holder
//! can therefore never gain one.
//!
//! Holders are few, and are added, removed and looked up at the newest end, so they are kept in a sorted vector.

use crate::storage::pages::page::{PageRef, TxnId};

/// The roots that are held, oldest first.
#[derive(Default)]
pub(crate) struct Holders {
    roots: Vec<Holder>,
    held_pages: u64,
}

struct Holder {
    txn: TxnId,
    /// Number of holds on this root (a snapshot, the durable root, a checkpoint).
    holds: u32,
    /// Dead pages for which this is the newest held root that contains them.
    held: Vec<PageRef>,
}

impl Holders {
    pub(crate) fn hold(&mut self, txn: TxnId) {
        match self.roots.binary_search_by_key(&txn, |root| root.txn) {
            Ok(at) => self.roots[at].holds += 1,
            Err(at) => self.roots.insert(at, Holder { txn, holds: 1, held: Vec::new() }),
        }
    }

    /// Releases one hold on root `txn`, and returns the pages that are no longer held.
    pub(crate) fn release(&mut self, txn: TxnId) -> Vec<PageRef> {
        let at = self.roots.binary_search_by_key(&txn, |root| root.txn);
        let at = at.unwrap_or_else(|_| panic!("root {txn} is released but not held"));
        self.roots[at].holds -= 1;
        if self.roots[at].holds > 0 {
            return Vec::new();
        }
        let mut held = self.roots.remove(at).held;
        self.held_pages -= held.iter().map(|page| u64::from(page.span)).sum::<u64>();
        held.retain(|&page| !self.try_attach(page, txn));
        held
    }

    /// Attaches `page` to the newest holder older than transaction `death` if that root contains it, and returns
    /// whether it did. No holder from `death` on may contain the page.
    pub(crate) fn try_attach(&mut self, page: PageRef, death: TxnId) -> bool {
        let below = self.roots.partition_point(|root| root.txn < death);
        match self.roots[..below].last_mut() {
            Some(root) if root.txn >= page.birth => {
                root.held.push(page);
                self.held_pages += u64::from(page.span);
                true
            }
            _ => false,
        }
    }

    pub(crate) fn held_pages(&self) -> u64 {
        self.held_pages
    }

    pub(crate) fn held(&self) -> impl Iterator<Item = PageRef> {
        self.roots.iter().flat_map(|root| root.held.iter().copied())
    }
}
