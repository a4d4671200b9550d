//! A harness that starts, probes, signals and restarts real `conure-db` processes.
//!
//! It is shared by the integration tests in `tests/` and by `conure-soak`. Suggested reading order:
//!
//! ```text
//! node      one process: its directory, ports, log and signals
//! ports     allocation and reservation of free ports
//! signal    signals to child processes
//! wait      polling for a condition, with a deadline
//! timeouts  timeouts that tolerate a busy machine
//! clock     an adjustable wall clock
//! error     process errors
//! http      a generic HTTP client
//! size      the choice between short and full-size runs of randomized tests
//! ```
//!
//! It is the counterpart of the simulator, using the real machine instead of a simulated environment. The only request
//! that it sends is the liveness probe; client requests are left to its callers.
#![allow(clippy::disallowed_methods)] // the harness must use real files, processes, clocks and sockets

pub mod clock;
pub mod error;
pub mod http;
pub mod node;
pub mod ports;
pub mod signal;
pub mod size;
pub mod timeouts;
pub mod values;
pub mod wait;

pub use clock::WallClock;
pub use error::ProcessError;
pub use http::http;
pub use node::NodeProcess;
pub use ports::free_port;
pub use signal::send_signal;
pub use size::test_size;
pub use timeouts::{
    RELAXED_TIMEOUTS, TooSlow, too_slow_if, with_growing_timeout, with_growing_timeout_blocking,
    within,
};
pub use values::{incompressible, random_text};
pub use wait::{DEFAULT_TIMEOUT, POLL_INTERVAL, until};
