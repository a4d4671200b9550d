//! Former names and paths of released items.
//!
//! Each module here is named for the path of the module that had these names, and that module re-exports it.

pub mod api_access {
    pub use crate::api::access::RangePermission as RangeRight;
}

pub mod api_item {
    pub use crate::api::item::text_or_base64 as spelt;
}

pub mod api_txn {
    pub use crate::api::txn::TxnOpResult as TxnAnswer;
}

pub mod types {
    pub use crate::types::Expiry as End;
}
