//! Replication of entries and snapshots to other nodes.
//!
//! * [`peers`]: the links to each peer;
//! * [`addresses`]: the choice of the address at which to dial a peer;
//! * [`reachability`]: whether a follower can connect to its leader;
//! * `round_trips`: the round-trip time to each peer;
//! * [`network`]: openraft's network layer;
//! * `leader_requests`: the leader's history, which travels with each of its requests;
//! * `acknowledged`: the highest index that each peer has acknowledged;
//! * [`pipeline`]: pipelined appends;
//! * [`transfer`]: chunked snapshot transfer.

mod acknowledged;
pub(crate) mod addresses;
mod leader_requests;
pub(crate) mod network;
pub(crate) mod peers;
pub(crate) mod pipeline;
pub(crate) mod reachability;
mod round_trips;
pub(crate) mod transfer;
