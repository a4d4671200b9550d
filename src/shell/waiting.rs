//! Notes that tell a user at a terminal what a command is waiting for.
//!
//! The client lists its pending calls, so a command that makes progress, or waits for its user, causes no note.

use std::io::{self, IsTerminal};
use std::pin::pin;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::print;
use crate::client::Client;
use crate::client::pending::{PendingCall, PendingCalls};

/// The wait from which a command says what it waits for.
const QUIET_TIME: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The time for which a server may take to say why it is not ready, and the interval between such questions.
const QUESTION_TIMEOUT: Duration = Duration::from_millis(300);
const QUESTION_INTERVAL: Duration = Duration::from_secs(1);

/// Erases a progress bar, which then draws itself again below the note.
const ERASE_LINE: &str = "\r\x1b[2K";

/// The reason for a wait. A later variant says more than an earlier one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    NoConnection,
    NoResponse,
    /// A server has named the reason.
    Named,
}

/// Returns whether a user can see the notes.
pub(super) fn is_observed() -> bool {
    io::stderr().is_terminal()
}

/// Reports a call that takes long, and again if it learns more about the cause. Never returns.
pub(super) async fn explain_slow_calls(client: &Client, calls: &PendingCalls) -> ! {
    let mut reported = None;
    while reported < Some(Cause::Named) {
        let Some(call) = calls.oldest().filter(|call| call.started.elapsed() >= QUIET_TIME) else {
            sleep(POLL_INTERVAL).await;
            continue;
        };
        let (cause, subject) = diagnose(client, &call).await;
        let is_pending = calls.oldest().is_some_and(|oldest| oldest.started == call.started);
        if is_pending && reported < Some(cause) {
            reported = Some(cause);
            note(&subject);
        }
        sleep(QUESTION_INTERVAL).await;
    }
    std::future::pending().await
}

/// Waits for `work`, and names its `subject` if that takes long and no pending call is the reason.
pub(super) async fn announce<T>(
    subject: &str,
    calls: &PendingCalls,
    work: impl Future<Output = T>,
) -> T {
    let mut work = pin!(work);
    while is_observed() {
        match timeout(QUIET_TIME, &mut work).await {
            Ok(output) => return output,
            Err(_) if calls.oldest().is_some() => {}
            Err(_) => {
                note(subject);
                break;
            }
        }
    }
    work.await
}

async fn diagnose(client: &Client, call: &PendingCall) -> (Cause, String) {
    let server = &call.server;
    if let Some(refusal) = &call.refusal {
        return (Cause::Named, format!("the cluster, which refuses the request: {refusal}"));
    }
    match client.obstacles_of(server, QUESTION_TIMEOUT).await {
        Ok(obstacles) if !obstacles.not_ready.is_empty() => {
            let (node, reasons) = (obstacles.node_id, obstacles.not_ready.join("; "));
            (Cause::Named, format!("{node}, which is not ready: {reasons}"))
        }
        Err(_) if call.is_unreachable => {
            (Cause::NoConnection, format!("a connection to {}", client.servers().join(" or ")))
        }
        _ => (Cause::NoResponse, format!("a response from {server}")),
    }
}

fn note(subject: &str) {
    print::write_error(&format!(
        "{ERASE_LINE}waiting for {}; Ctrl-C cancels",
        print::sanitize(subject)
    ));
}
