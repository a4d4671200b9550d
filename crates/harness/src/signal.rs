//! Signals to child processes.

use std::io;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use super::wait::DEFAULT_TIMEOUT;

/// Sends a signal to a child process. After SIGSTOP, waits until the process has stopped: its threads keep running until
/// the kernel has scheduled the one that receives the signal.
pub fn send_signal(pid: Pid, signal: Signal) -> io::Result<()> {
    kill_process(pid, signal)?;
    let deadline = Instant::now() + DEFAULT_TIMEOUT;
    // `NOWAIT` leaves an exit status to be collected by the owner of the process.
    let options = WaitIdOptions::STOPPED
        | WaitIdOptions::EXITED
        | WaitIdOptions::NOWAIT
        | WaitIdOptions::NOHANG;
    while signal == Signal::STOP && waitid(WaitId::Pid(pid), options)?.is_none() {
        if Instant::now() > deadline {
            return Err(io::ErrorKind::TimedOut.into());
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}
