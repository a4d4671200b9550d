//! Fair admission: one client cannot take a node from the others.
//!
//! * `write_queue`: the limit on the writes in flight, and the order of those that wait;
//! * `cost`: the estimate of a write's work;
//! * `fair_queue`: fair queueing by cost;
//! * `window`: the limit on the bytes that wait in a connection or in the log;
//! * `service_time`: the time that a write needs once it has started;
//! * `shares`: the rule for which clients may use the reserve of an exhausted resource;
//! * `order`: the wait of a write for those that its connection has abandoned;
//! * `withdrawals`: the leader's record of such writes.

mod cost;
mod fair_queue;
mod order;
mod service_time;
mod shares;
mod window;
mod withdrawals;
mod write_queue;

pub use self::order::Origin;
pub use self::shares::{ClientId, ConnectionId, Shares};
pub(crate) use self::window::Path;
pub use self::withdrawals::Ticket;
pub use self::write_queue::WriteQueue;
pub use self::write_queue::{Capacity, Destination, NoPermit, Transit};
