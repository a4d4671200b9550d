//! The data types and JSON documents that ConureDB's client, server and storage engine share.
//!
//! Applications use them through `conure_client` or `conuredb`, which re-export both modules. They are a separate crate
//! so that the storage engine does not depend on the client's HTTP stack and async runtime.

#![warn(missing_docs)]

pub mod api;
pub mod types;
