//! What clients and servers both speak of: keys, records, conditions, leases, transactions.

mod key;
mod lease;
mod record;
pub mod shared;
mod txn;

pub use key::*;
pub use lease::*;
pub use record::*;
pub use txn::*;
