//! Data types shared by clients and servers: keys, records, conditions, leases and transactions.

mod extended_txn;
mod increment;
mod key;
mod lease;
mod record;
pub mod shared;
mod txn;

pub use extended_txn::*;
pub use increment::*;
pub use key::*;
pub use lease::*;
pub use record::*;
pub use txn::*;
