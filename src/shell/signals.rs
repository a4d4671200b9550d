//! Listeners for signals. Unlike tokio's own, they replace the handlers of a container's first process.

use std::io;

use tokio::signal::unix::{self, Signal, SignalKind};

use crate::platform::signals::take_over;

/// Listens for a signal, which from then on no longer ends the process.
pub fn signal(kind: SignalKind) -> io::Result<Signal> {
    unix::signal(kind).inspect(|_| take_over(kind.as_raw_value()))
}

/// Waits for SIGINT.
pub(super) async fn ctrl_c() -> io::Result<()> {
    signal(SignalKind::interrupt())?.recv().await;
    Ok(())
}
