//! The HTTP API.
//!
//! ```text
//! contract          every response, from a server with a fake node
//! manual            docs/API.md, row by row, on real nodes
//! schemathesis.sh   generated requests
//! ```

mod contract;
mod manual;
