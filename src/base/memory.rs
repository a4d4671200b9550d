//! The memory of a node: its division into budgets (`plan`), the counter that enforces a budget (`pool`), and the bounds on the
//! kernel's buffers of a connection (`socket`).
//!
//! docs/design/memory.md describes what each budget covers.

mod plan;
mod pool;
mod socket;

use bytes::Bytes;

pub use self::plan::{ClientCosts, MAX_UNCOUNTED_BYTES};
pub use self::plan::{Demand, MemoryPlan, Part};
pub use self::pool::{Charge, Pool};
pub use self::socket::{BoundedSocket, SocketBudget};

/// Returns the same bytes, which keep `owner` alive until their last slice is dropped. A share of a budget thus follows its data.
pub fn keeping(bytes: Bytes, owner: impl Send + 'static) -> Bytes {
    struct Keeping<T> {
        bytes: Bytes,
        _owner: T,
    }

    impl<T> AsRef<[u8]> for Keeping<T> {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }

    Bytes::from_owner(Keeping { bytes, _owner: owner })
}
