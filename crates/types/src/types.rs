//! Data types shared by clients and servers: keys, records, conditions, leases and transactions.

mod key;
mod lease;
mod record;
pub mod shared;
mod txn;

pub use key::*;
pub use lease::*;
pub use record::*;
pub use txn::*;
