//! The output that etcd's supervisors expect: the log at `--log-outputs`, and a signal of readiness.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use conure_base::platform;
use conure_node::actors::messages::{Gateway, GetStatus};
use rustix::fs::Access;
use rustix::stdio::dup2_stderr;

use super::values::Values;
use crate::start_check::check_access;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The outputs that mean standard error, which systemd sends to the journal.
const STDERR: [&str; 3] = ["default", "stderr", "systemd/journal"];

/// Prints to standard output. A reader such as `head` may close it early.
pub fn print(text: &str) -> ExitCode {
    let _ = io::stdout().write_all(text.as_bytes());
    ExitCode::SUCCESS
}

/// Redirects standard error to the configured output. Of several, a file is preferred.
pub fn redirect_log(values: &Values, warnings: &mut Vec<String>) -> Result<(), String> {
    let Some(value) = values.get("log-outputs").or(values.get("log-output")) else { return Ok(()) };
    let Some(output) = value.items().min_by_key(is_stream) else { return Ok(()) };
    if value.items().count() > 1 {
        warnings.push(format!("{}: the log is written only to {output}", value.origin));
    }
    let redirect = || -> io::Result<()> {
        match output {
            _ if STDERR.contains(&output) => Ok(()),
            "stdout" => Ok(dup2_stderr(io::stdout())?),
            path => Ok(dup2_stderr(
                OpenOptions::new().create(true).append(true).mode(0o600).open(path)?,
            )?),
        }
    };
    redirect().map_err(|error| format!("{}: cannot write to {output}: {error}", value.origin))
}

/// Checks that [`redirect_log`] would succeed, without creating a file.
pub fn check_log_output(values: &Values) -> Result<(), String> {
    let Some(value) = values.get("log-outputs").or(values.get("log-output")) else { return Ok(()) };
    let Some(output) = value.items().find(|output| !is_stream(output)) else { return Ok(()) };
    let file = Path::new(".").join(output);
    let target = file.parent().filter(|_| !file.exists()).unwrap_or(&file);
    check_access(target, Access::WRITE_OK).map_err(|error| format!("{}: {error}", value.origin))
}

fn is_stream(output: &&str) -> bool {
    STDERR.contains(output) || *output == "stdout"
}

/// Waits until the node has caught up. Then logs the line that scripts wait for, and notifies systemd for units with `Type=notify`.
pub async fn announce_readiness(gateway: Gateway) {
    while !gateway.status.send(GetStatus).await.is_ok_and(|status| status.not_ready.is_empty()) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    log::info!("ready to serve client requests");
    if let Ok(socket) = std::env::var("NOTIFY_SOCKET")
        && let Err(error) = notify(&socket)
    {
        log::warn!("failed to notify systemd at {socket}: {error}");
    }
}

fn notify(socket: &str) -> io::Result<usize> {
    let address = match socket.strip_prefix('@') {
        Some(name) => platform::abstract_socket(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(b"READY=1", &address)
}
