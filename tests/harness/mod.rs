//! The code that the suites share. It builds on `conure_harness`, which the benchmarks and the soak test use too.
//!
//! ```text
//! process       one node or command: start, wait, kill, stop, restart
//! cluster       several nodes as one cluster
//! kvs           the nodes of an eventually consistent store
//! http          requests to a node, and assertions on the responses
//! load          concurrent clients that record acknowledged writes
//! raw_http      a client that sends exactly the bytes it is given
//! document      validates responses against `/openapi.json`
//! fake          a fake node behind a real HTTP or etcd server
//! scripted      an HTTP server that misbehaves on demand
//! node.sh       one node, for scripts
//! machines.sh   nodes in network namespaces, for scripts
//! python.sh     cached Python environments
//! ```

pub mod cluster;
pub mod document;
pub mod fake;
pub mod http;
pub mod kvs;
pub mod load;
pub mod process;
pub mod raw_http;
pub mod scripted;
