//! Former names of released methods. Clippy reports a call from inside the workspace.
#![cfg_attr(clippy, deprecated = "call the method to which this one forwards")]

use crate::types::{Key, KeyRange, TxnOp};

#[doc(hidden)]
impl KeyRange {
    pub fn pass(&mut self, key: &Key, reverse: bool) {
        self.advance_past(key, reverse)
    }
}

#[doc(hidden)]
impl TxnOp {
    pub fn adds(&self) -> bool {
        self.needs_space()
    }
}
