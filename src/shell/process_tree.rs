//! The process tree of a program that runs under a lock, signalled and awaited as a unit.
//!
//! A lock must not pass to the next holder while the previous holder's work is still running, and a script may exit
//! before the processes that it started. `conuresh` therefore starts a *guard* process, which in turn starts the
//! program. The guard is this same binary under another name, and all it does is:
//!
//! * keep track of the whole tree, including orphans;
//! * keep running until no process of the tree is left;
//! * terminate the tree on SIGUSR1. It also gets that signal when `conuresh` dies, which covers SIGKILL, when
//!   `conuresh` cannot clean up by itself.
//!
//! A process that starts its own session (`setsid`, as daemons do) leaves the tree. At a terminal, all others stay in
//! the process group of `conuresh`, so that its signals reach them as if they had been started directly.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::process::{ExitCode, ExitStatus};
use std::time::Duration;

use rustix::process::{Pid, Signal, getpid, getppid, kill_process};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep};

use super::exit::Failure;
use super::locks::{Signals, exit_code};
use super::print;
use super::run::Mode;
use crate::platform::{self, descendants};

/// The name under which the guard runs, as `ps` shows it.
const GUARD_NAME: &str = "conuresh-guard";

/// Interval at which the guard checks whether the remaining processes have exited.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Delay after which the guard prints the processes that it is waiting for.
const NOTICE_DELAY: Duration = Duration::from_secs(2);

/// A running program and its descendants. Dropping it terminates them.
pub(crate) struct ProcessTree {
    guard: Child,
    has_exited: bool,
}

impl ProcessTree {
    /// Starts a program. On termination, its processes get `grace` between SIGTERM and SIGKILL.
    pub(crate) fn start(
        program: &[Vec<u8>],
        variables: [(&str, OsString); 2],
        grace: Duration,
    ) -> io::Result<ProcessTree> {
        let mut guard = Command::new(platform::own_executable()?);
        guard.arg0(GUARD_NAME).arg(getpid().as_raw_nonzero().to_string());
        guard.arg(grace.as_millis().to_string());
        guard.args(program.iter().cloned().map(OsString::from_vec)).envs(variables);
        Ok(ProcessTree { guard: guard.spawn()?, has_exited: false })
    }

    /// Waits until all processes have exited, and returns the program's exit status.
    pub(crate) async fn wait(&mut self) -> io::Result<ExitStatus> {
        let status = self.guard.wait().await?;
        self.has_exited = true;
        Ok(status)
    }

    /// Sends a signal to the guard, which forwards it to every process once the program is running.
    pub(crate) fn signal(&self, signal: Signal) {
        self.guard_pid().into_iter().for_each(|guard| send(guard, signal));
    }

    /// Starts terminating all processes, by force if necessary. [`ProcessTree::wait`] waits for the result.
    pub(crate) fn terminate(&self) {
        self.signal(Signal::USR1);
    }

    /// Returns the guard's PID, or `None` once it has been reaped and the PID may be reused.
    fn guard_pid(&self) -> Option<Pid> {
        self.guard.id().and_then(|id| Pid::from_raw(id.try_into().ok()?))
    }
}

impl Drop for ProcessTree {
    fn drop(&mut self) {
        if !self.has_exited {
            self.terminate();
        }
    }
}

/// Runs the guard if this process was started as one. A binary that runs the shell must call this first.
pub fn guard() -> Option<ExitCode> {
    let mut arguments = std::env::args_os();
    if arguments.next().as_deref() != Some(OsStr::new(GUARD_NAME)) {
        return None;
    }
    let mut number = || arguments.next()?.to_str()?.parse().ok();
    let (Some(shell_pid), Some(grace_ms)) = (number(), number()) else {
        return Some(ExitCode::from(2));
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = runtime.map_err(Failure::Runtime).and_then(|runtime| {
        runtime.block_on(supervise(shell_pid, Duration::from_millis(grace_ms), arguments.collect()))
    });
    Some(match result {
        Ok(status) => ExitCode::from(exit_code(status)),
        Err(failure) => super::fail(failure),
    })
}

/// Runs the program and waits until its whole process tree has exited.
async fn supervise(
    shell_pid: u64,
    grace: Duration,
    program: Vec<OsString>,
) -> Result<ExitStatus, Failure> {
    let mut signals = Signals::listen(Mode::OneShot)?;
    let mut termination_requests = signal(SignalKind::user_defined1()).map_err(Failure::Runtime)?;
    platform::adopt_descendants(Signal::USR1).map_err(Failure::Runtime)?;
    // `conuresh` may have died before the parent-death signal was set.
    if getppid().is_none_or(|pid| u64::from(pid.as_raw_nonzero().get().unsigned_abs()) != shell_pid)
    {
        return Err(Failure::GivenUp);
    }

    let mut arguments = program.into_iter();
    let name = arguments.next().unwrap_or_default();
    let failed = |source| Failure::Start { program: name.clone().into_vec(), source };
    let mut child = Command::new(&name).args(arguments).spawn().map_err(failed)?;
    let mut was_signalled = false;
    let status = loop {
        tokio::select! {
            status = child.wait() => break status,
            _ = termination_requests.recv() => {
                terminate_descendants(grace).await;
                break child.wait().await;
            }
            signal = signals.next() => {
                was_signalled = true;
                if !signals.is_delivered_directly(signal) {
                    descendants().into_iter().for_each(|pid| send(pid, signal));
                }
            }
        }
    };
    let termination = async {
        tokio::select! {
            _ = termination_requests.recv() => {}
            _ = signals.next(), if !was_signalled => {}
            () = std::future::ready(()), if was_signalled => {}
        }
    };
    tokio::select! {
        () = wait_for_descendants() => {}
        // After a termination request or a signal, also terminate the processes that the program left behind, such as
        // the background jobs of an `sh` script, which ignore SIGINT and SIGQUIT.
        () = termination => terminate_descendants(grace).await,
    }
    status.map_err(failed)
}

/// Waits until all processes that the program started have exited.
async fn wait_for_descendants() {
    let notice_at = Instant::now() + NOTICE_DELAY;
    let mut notified = false;
    loop {
        let remaining = descendants();
        if remaining.is_empty() {
            return;
        }
        if !notified && Instant::now() >= notice_at {
            notified = true;
            let remaining: Vec<String> =
                remaining.iter().map(|pid| pid.as_raw_nonzero().to_string()).collect();
            print::note(&format!(
                "the program has exited; holding the lock until its remaining processes exit: PID {}",
                remaining.join(", ")
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Terminates the process tree: SIGTERM first, then SIGKILL after `grace`.
async fn terminate_descendants(grace: Duration) {
    descendants().into_iter().for_each(|pid| send(pid, Signal::TERM));
    let kill_at = Instant::now() + grace;
    loop {
        // List them on every iteration: a process that was just forking may leave a new child behind.
        let remaining = descendants();
        if remaining.is_empty() {
            return;
        }
        if Instant::now() >= kill_at {
            remaining.into_iter().for_each(|pid| send(pid, Signal::KILL));
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn send(pid: Pid, signal: Signal) {
    // This fails if the process has just exited.
    let _ = kill_process(pid, signal);
}
