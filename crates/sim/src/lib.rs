//! Deterministic simulation of whole clusters under faults, for `conure-sim` and the tests.
//!
//! The nodes run the real actors, openraft, log and B-tree in one process. Only their environment is simulated: disks
//! and the network are in memory, clocks and randomness derive from the seed, and tokio's paused clock advances to the
//! next timer whenever all tasks are idle. A run is therefore a function of its seed, a simulated second costs
//! milliseconds, and every failure can be replayed.
//!
//! The modules, in reading order:
//!
//! ```text
//! features           the configuration that a seed chooses
//! environment        randomness, wall clocks, seed nodes and settings of a simulated node
//! net                streams with delays, partitions, resets and packet loss
//! world              machines (start, crash, kill, pause) and the trace
//! client             requests to a node that may die before responding
//! grpc               requests through the node's etcd API, over in-memory HTTP/2
//! http               requests through the node's HTTP handlers
//! workload           clients that write, read, retry and record their observations
//! watchers           clients that follow changes across reconnections
//! history            the clients' calls and their responses
//! linearizable       the linearizability checker
//! values             the values that clients write
//! plans              generates random client actions, including writes of one or several keys
//! group              key groups: keys that are written together, and what clients observed of them
//! recorder           records and checks the results of client operations
//! reference          the reference model, which follows the log of the cluster
//! timeline           the model's change history, against which all observations are checked
//! invariants         continuously checked invariants
//! consensus          the invariants of votes, acknowledgements and leases
//! deadlines          the conversion of the model's deadlines to wall-clock time
//! bounds             resource bounds
//! faults             fault injection, driven by the seed
//! slow_links         distant machines, and the check for needless elections
//! operator           configures, restarts, upgrades and replaces machines
//! probe              the requests of the operator
//! final_state        checks the cluster once it is healthy and idle
//! trial              checks progress and the health verdict under faults that last
//! checkpoints        postponed checkpoints, and those that are synced in chunks
//! restores           restores a backup, and checks that earlier revisions are not mistaken for new ones
//! recovery           recovers from one survivor
//! disaster           loses the cluster, and rebuilds it under faults
//! accidents          reverts, clones and wipes machines
//! rules              checks the replication rules of the eventually consistent store (KVS) on model nodes
//! backups            the bucket, and the checks of the continuous backup
//! replicas           runs real KVS nodes under faults
//! scenario           one seed, from bootstrap to verdict
//! coverage           the pairs of a feature and a condition that occurred together
//! exemptions         the results that pass only because the manual allows them
//! report             the results of a seed, and totals
//! ```
//!
//! This crate provides simulated implementations of the traits that `conuredb::os` implements for a real machine.
//! `conure-sim` is its binary, and `conure-soak` checks real nodes with the same `plans` and `recorder`.
//!
//! Limitations: pausing a process stops its actors, disk and connections, but not its openraft timers, because
//! openraft's tasks run on the shared runtime. Like TCP, a connection never duplicates or reorders bytes; requests are
//! duplicated or reordered only by resets and by connections with different delays. Sockets, TLS, threads and real
//! disks are tested with real processes in `tests/cluster`.

mod accidents;
pub mod backups;
mod bad_network;
mod bounds;
mod checkpoints;
pub mod client;
mod consensus;
pub mod coverage;
mod deadlines;
mod disaster;
pub mod environment;
pub mod exemptions;
mod faults;
pub mod features;
mod final_state;
pub mod group;
pub mod grpc;
pub mod history;
pub mod http;
mod invariants;
pub mod linearizable;
pub mod net;
mod noisy_client;
mod operator;
pub mod plans;
mod probe;
pub mod recorder;
pub mod recovery;
mod reference;
pub mod replicas;
pub mod report;
mod restores;
pub mod rules;
pub mod scenario;
mod slow_links;
mod timeline;
pub mod totals;
mod trial;
pub mod values;
mod watchers;
mod workload;
pub mod world;

/// Whether seeds are reproducible. This requires seeding tokio's own random choices, which needs a build with
/// `--cfg tokio_unstable` (docs/design/simulation.md). Without it the checks are equally strict, but a run cannot be
/// replayed.
pub const IS_REPRODUCIBLE: bool = cfg!(tokio_unstable);
