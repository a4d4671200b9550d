//! `lock` and `elect`: hold a lock while a program runs, or leadership until interrupted.
//!
//! On a termination signal, `conuresh` releases the lock or the leadership before it exits.
//!
//! A program that runs under a lock shares the terminal, so Ctrl-C reaches it directly. SIGTERM and SIGHUP, and without
//! a terminal also SIGINT and SIGQUIT, are forwarded to the program and all its descendants (see `process_tree`). If
//! the lock is lost, these processes get SIGTERM, and then SIGKILL when the lease expires; no other client can acquire
//! the lock before that. The lock is released once all of them have exited.

use std::ffi::OsString;
use std::future::poll_fn;
use std::io::{self, IsTerminal};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::task::Poll;
use std::time::Duration;

use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

use super::exit::Failure;
use super::lexer::escape;
use super::process_tree::ProcessTree;
use super::run::{Mode, Session};
use super::signals::signal;
use super::{print, waiting};
use crate::client::{Lock, RecipeError};

/// The client reports a lock as lost shortly before its lease expires: when `ttl / TTL_MARGIN_DIVISOR` remains. That
/// margin is the program's grace period between SIGTERM and SIGKILL.
const TTL_MARGIN_DIVISOR: u32 = 10;

/// The exit code of `lock --try` if the lock is taken.
const CONDITION_FAILED: u8 = 5;

/// Listeners for the signals that terminate this process.
///
/// Tokio never uninstalls a signal handler, so a signal that was listened for once no longer kills the process.
/// Interactive mode therefore listens only for Ctrl-C. Pipe mode must remain killable by all signals, so it cannot hold
/// locks or leadership.
pub(super) struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    pub(super) fn listen(mode: Mode) -> Result<Signals, Failure> {
        let all = [
            (Signal::INT, SignalKind::interrupt()),
            (Signal::TERM, SignalKind::terminate()),
            (Signal::HUP, SignalKind::hangup()),
            (Signal::QUIT, SignalKind::quit()),
        ];
        let listened_to = match mode {
            Mode::OneShot => &all[..],
            Mode::Interactive => &all[..1],
            Mode::Pipe => return Err(Failure::HeldInPipe),
        };
        let listen =
            |&(name, kind): &(Signal, SignalKind)| signal(kind).map(|signals| (name, signals));
        let signals = listened_to.iter().map(listen).collect::<io::Result<_>>();
        signals.map(Signals).map_err(Failure::Runtime)
    }

    pub(super) async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            let mut signals = self.0.iter_mut();
            let received = |(name, signal): &mut (Signal, unix::Signal)| {
                signal.poll_recv(context).is_ready().then_some(*name)
            };
            signals.find_map(received).map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Returns whether the program receives this signal directly: a terminal sends SIGINT and SIGQUIT to its whole
    /// foreground process group.
    pub(super) fn is_delivered_directly(&self, signal: Signal) -> bool {
        matches!(signal, Signal::INT | Signal::QUIT) && io::stdin().is_terminal()
    }

    async fn wait_for_any(&mut self) {
        self.next().await;
    }
}

impl Session {
    /// Runs a program while a lock is held.
    pub(super) async fn lock(
        &self,
        name: &[u8],
        ttl: Duration,
        program: &[Vec<u8>],
        waits: bool,
    ) -> Result<(), Failure> {
        let mut signals = Signals::listen(self.mode)?;
        let lock = if waits {
            let subject = format!("the lock {}, which another client holds", escape(name));
            let locking = self.client.lock_with_cancel(name, ttl, signals.wait_for_any());
            waiting::announce(&subject, &self.pending, locking).await?.ok_or(Failure::GivenUp)?
        } else {
            let lock = tokio::select! {
                lock = self.client.try_lock(name, ttl) => lock?,
                () = signals.wait_for_any() => return Err(Failure::GivenUp),
            };
            lock.ok_or_else(|| {
                print::note(&format!(
                    "the lock {} is taken; omit --try to wait for it",
                    escape(name)
                ));
                Failure::Program { code: CONDITION_FAILED }
            })?
        };
        let result = self.run_under_lock(&lock, ttl, program, &mut signals).await;
        match (result, lock.release().await) {
            (Err(failure), _) => Err(failure),
            // The lock was lost at the very end, so the program may not have had exclusive access.
            (Ok(_), Err(RecipeError::Lost(why))) => Err(Failure::LockLost(why)),
            (Ok(status), released) => {
                if let Err(error) = released {
                    print::note(&format!(
                        "failed to release the lock, which stays held until its lease expires: {error}"
                    ));
                }
                match exit_code(status) {
                    0 => Ok(()),
                    code => Err(Failure::Program { code }),
                }
            }
        }
    }

    async fn run_under_lock(
        &self,
        lock: &Lock,
        ttl: Duration,
        program: &[Vec<u8>],
        signals: &mut Signals,
    ) -> Result<ExitStatus, Failure> {
        let variables = [
            ("CONURE_LOCK_KEY", OsString::from_vec(lock.key().as_bytes().to_vec())),
            ("CONURE_FENCING_TOKEN", lock.fencing_token().to_string().into()),
        ];
        let start_failure = |source| Failure::Start { program: program[0].clone(), source };
        let mut tree = ProcessTree::start(program, variables, ttl / TTL_MARGIN_DIVISOR)
            .map_err(start_failure)?;
        loop {
            tokio::select! {
                status = tree.wait() => return status.map_err(start_failure),
                why = lock.lost() => {
                    tree.terminate();
                    // This fails if there is nothing left to wait for.
                    let _ = tree.wait().await;
                    return Err(Failure::LockLost(why));
                }
                signal = signals.next() => {
                    if !signals.is_delivered_directly(signal) {
                        tree.signal(signal);
                    }
                }
            }
        }
    }

    /// Campaigns for leadership and holds it until a signal arrives.
    pub(super) async fn campaign(
        &self,
        name: &[u8],
        value: Vec<u8>,
        ttl: Duration,
    ) -> Result<(), Failure> {
        let mut signals = Signals::listen(self.mode)?;
        let subject = format!("the leadership of {}, which another client has", escape(name));
        let campaign = self.client.campaign_with_cancel(name, value, ttl, signals.wait_for_any());
        let leadership = waiting::announce(&subject, &self.pending, campaign).await?;
        let leadership = leadership.ok_or(Failure::GivenUp)?;
        let key = escape(leadership.key().as_bytes());
        self.print_message(&format!("elected\t{}\t{key}", leadership.fencing_token()))?;
        tokio::select! {
            why = leadership.lost() => Err(RecipeError::Lost(why).into()),
            () = signals.wait_for_any() => Ok(leadership.resign().await?),
        }
    }

    /// Prints the leader of an election whenever it changes.
    pub(super) async fn observe(&self, name: &[u8]) -> Result<(), Failure> {
        let mut observer = self.client.observe(name);
        loop {
            match observer.next().await? {
                None => self.print_message("nobody")?,
                Some(leader) => {
                    let (key, value) = (escape(&leader.key), escape(&leader.value));
                    self.print_message(&format!(
                        "leader\t{}\t{key}\t{value}",
                        leader.fencing_token
                    ))?;
                }
            }
        }
    }
}

/// Converts an exit status as Unix shells do: death by a signal is 128 plus the signal number.
pub(super) fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}
