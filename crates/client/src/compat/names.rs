//! Former names and paths of released items.
//!
//! Each module here is named for the path of the module that had these names, and that module re-exports it.

pub mod root {
    pub use crate::TxnOpResult as TxnAnswer;
}
