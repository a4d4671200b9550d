//! Command failures and their exit codes.

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use super::command::UsageError;
use super::lexer::{SplitError, quote};
use crate::causes;
use crate::client::{Applied, ClientError, LeaseLost, RecipeError};
use crate::types::LeaseId;

/// The exit codes, as `--help` shows them.
pub const CODES: &str = "\
Exit codes:
  0  success
  1  failure
  2  unknown command or invalid usage
  3  no server is reachable
  4  key, lease or node not found
  5  condition failed (--if-absent, --if-revision, --min, --max, cas, copy, rename, lock --try)
  6  the outcome of a write is unknown
  7  the lock or the leadership was lost
  8  the cluster is degraded (doctor)
  9  puts fail (doctor)
 10  the state of the cluster is unknown (doctor)
  130  interrupted by Ctrl-C
`lock` exits with the exit code of its program: 127 if that is not found, 126 if it cannot be run.
";

/// Maximum length of a value that is shown in an error.
const MAX_SHOWN_VALUE_BYTES: usize = 200;

/// The failure of a command.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error(transparent)]
    Split(#[from] SplitError),
    #[error(transparent)]
    Usage(#[from] UsageError),
    #[error("key {} not found", quote(.0))]
    NotFound(Vec<u8>),
    #[error("lease {0} not found: it has expired, was revoked, or never existed")]
    NoLease(LeaseId),
    /// An invalid key or transaction.
    #[error("{0}")]
    Key(String),
    /// A compare-and-swap found a different value. `value` is the current one, or `None` if it is too large to be
    /// returned.
    #[error("comparison failed: the current value of {} is {}", quote(.key), display_value(.value.as_deref()))]
    OtherValue { key: Vec<u8>, value: Option<Vec<u8>> },
    #[error(transparent)]
    Client(#[from] ClientError),
    /// A file operation failed. `doing` names the operation: "read" or "write".
    #[error("cannot {doing} {}: {source}", .path.display())]
    File { doing: &'static str, path: PathBuf, source: io::Error },
    #[error("cannot read standard input: {0}")]
    Stdin(io::Error),
    #[error("value too large: {what} exceeds the limit of {limit_bytes} bytes")]
    TooLong { what: String, limit_bytes: u64 },
    #[error(
        "the line exceeds the limit of {limit_bytes} bytes; store large values with `put KEY --file FILE`"
    )]
    LineTooLong { limit_bytes: u64 },
    /// A multi-line JSON document in an import is too large.
    #[error(
        "the document exceeds the limit of {limit_bytes} bytes; split the file, or use JSON Lines (for an array, `jq -c '.[]'`)"
    )]
    LongArray { limit_bytes: u64 },
    /// The command named in `by` needs standard input, but the shell reads its commands from there. `instead` tells the
    /// user what to do.
    #[error(
        "`{by}` cannot read standard input, because the shell reads its commands from it; {instead}"
    )]
    StdinTaken { by: &'static str, instead: &'static str },
    #[error(
        "line {number}: {problem}; each line must be a JSON object such as {{\"key\":\"k\",\"value\":\"v\"}}"
    )]
    BadLine { number: u64, problem: String },
    #[error(
        "{failure}; all lines before line {line} were imported: resume with --from-line {line}"
    )]
    ImportStopped { line: u64, failure: Box<Failure> },
    #[error("the output was closed, so this command and the rest of the script were not run")]
    ScriptCutOff,
    #[error("cannot write the output: {0}")]
    Output(#[source] io::Error),
    #[error("cannot start threads: {0}")]
    Runtime(#[source] io::Error),
    #[error("terminal error: {0}")]
    Terminal(String),
    /// Deleting all keys needs a confirmation, but `--yes` was not given and there is no terminal to prompt on.
    #[error("refusing to delete all keys without confirmation")]
    Unsure,
    /// `remove --match` would remove all members.
    #[error("refusing to remove all members; list the members to keep with --except")]
    NobodyLeft,
    /// Restarting the node `next` would lose the quorum. `down` describes the voters that are not ready.
    #[error("restarting {next} would lose the quorum: {}", if .down.is_empty() { "too few other voters" } else { .down })]
    Missed { next: String, down: String },
    /// The user declined the confirmation prompt.
    #[error("cancelled; no keys were deleted")]
    Refused,
    #[error("top requires standard output to be a terminal")]
    NoTerminal,
    /// Any other failure, given as its message. It is not limited to the commands of the `Extra` trait.
    #[error("{0}")]
    Extra(String),
    /// A failure of a lock or an election.
    #[error("{0}")]
    Recipe(RecipeError),
    /// The wait for a lock or for leadership was interrupted by a signal. The guard process of `lock` also returns this
    /// if `conuresh` has died before the program was started.
    #[error("interrupted while waiting for the lock or the leadership")]
    GivenUp,
    /// `lock` and `elect` are not supported in pipe mode.
    #[error(
        "`lock` and `elect` cannot be used in piped commands, because they handle signals; run them from the \
         command line or the prompt"
    )]
    HeldInPipe,
    #[error("the program was terminated: {0}")]
    LockLost(LeaseLost),
    /// An exit code whose cause has been printed already, by the program of `lock` or by `doctor`.
    #[error("the program exited with code {code}")]
    Program { code: u8 },
    #[error("cannot run {}: {source}", quote(.program))]
    Start { program: Vec<u8>, source: io::Error },
    #[error("interrupted by Ctrl-C{}", if *.writes { "; the write may or may not have been applied" } else { "" })]
    Interrupted { writes: bool },
}

/// Returns a hint for a server's error code.
fn hint_for_code(code: &str) -> Option<&'static str> {
    Some(match code {
        "unauthorized" => "log in with `login USER`",
        "forbidden" => {
            "`whoami` shows your roles; an admin can change their permissions with `role set`"
        }
        "condition_failed" => "`get KEY --meta` shows the key's current revision",
        "no_leader" | "timeout" => {
            "`doctor` shows which members respond; a majority of the voters must be running"
        }
        "unknown_node" => "`members` lists the nodes",
        "node_conflict" => "choose another ID, or `remove` the node that uses this one",
        "storage_full" => {
            "`delete` keys or free disk space; writes then resume automatically. `du` shows the largest prefixes"
        }
        "overloaded" => {
            "retry in a moment; see the node's limits.* settings, and `user list` for rate limits"
        }
        "value_too_large" => "the maximum value size is set by limits.max_value_bytes on the nodes",
        "revision_in_future" => "`status` shows the current revision",
        "revision_trimmed" => {
            "request a revision that the store has; `status` shows the current one"
        }
        "too_stale" => "omit --stale, or use another server",
        _ => return None,
    })
}

/// Returns whether the root cause is a certificate error, which means that a server is listening but the TLS handshake
/// failed.
fn is_certificate_error(error: &(dyn std::error::Error + 'static)) -> bool {
    matches!(
        causes::find(error),
        Some(rustls::Error::InvalidCertificate(_) | rustls::Error::NoCertificatesPresented)
    )
}

/// Formats a value for an error message. Only a short value is shown.
fn display_value(value: Option<&[u8]>) -> String {
    match value {
        Some(value) if value.len() <= MAX_SHOWN_VALUE_BYTES => quote(value),
        _ => "too long to show".to_owned(),
    }
}

impl From<RecipeError> for Failure {
    fn from(error: RecipeError) -> Failure {
        match error {
            RecipeError::Client(error) => Failure::Client(error),
            other => Failure::Recipe(other),
        }
    }
}

impl Failure {
    pub fn exit_code(&self) -> ExitCode {
        ExitCode::from(self.code())
    }

    /// Returns the exit code. See [`CODES`].
    pub fn code(&self) -> u8 {
        match self {
            Failure::Split(_)
            | Failure::Usage(_)
            | Failure::Key(_)
            | Failure::StdinTaken { .. }
            | Failure::HeldInPipe
            | Failure::Unsure
            | Failure::NobodyLeft
            | Failure::NoTerminal => 2,
            Failure::OtherValue { .. } => 5,
            Failure::NotFound(_) | Failure::NoLease(_) => 4,
            Failure::LockLost(_) | Failure::Recipe(RecipeError::Lost(_)) => 7,
            Failure::Recipe(RecipeError::Name(_)) => 2,
            Failure::Program { code } => *code,
            Failure::Start { source, .. } if source.kind() == io::ErrorKind::NotFound => 127,
            Failure::Start { .. } => 126,
            Failure::ImportStopped { failure, .. } => failure.code(),
            Failure::Client(error) | Failure::Recipe(RecipeError::Client(error)) => match error {
                _ if error.applied() == Applied::Unknown => 6,
                ClientError::NoServers | ClientError::BadServer { .. } => 2,
                ClientError::Unreachable { .. }
                | ClientError::Lost { .. }
                | ClientError::Silent { .. } => 3,
                ClientError::Refused { problem, .. } => match problem.code.as_str() {
                    // Match the error code, not the HTTP status: any web server returns 404.
                    "key_not_found" | "lease_not_found" | "unknown_node" => 4,
                    "condition_failed" | "out_of_bounds" => 5,
                    _ => 1,
                },
                _ => 1,
            },
            Failure::Interrupted { .. } => 130,
            // The process that reads the output, such as `head`, closed the pipe because it needs no more.
            _ if self.is_broken_pipe() => 0,
            _ => 1,
        }
    }

    /// Returns the server's error code, if the server refused the request.
    pub(crate) fn server_code(&self) -> Option<&str> {
        match self {
            Failure::Client(error) => error.problem().map(|problem| problem.code.as_str()),
            _ => None,
        }
    }

    /// Returns a hint on what to do next, if the error message does not include one.
    pub fn next_step(&self) -> Option<&'static str> {
        Some(match self {
            Failure::Split(SplitError::OpenQuote(_)) => {
                "close the quote, or write \\' or \\\" for a literal quote"
            }
            Failure::NotFound(_) => {
                "`scan` lists all keys, and `scan PREFIX` lists the keys with a prefix"
            }
            Failure::OtherValue { .. } => {
                "retry `cas` with the current value, or overwrite it with `put`"
            }
            Failure::File { doing: "write", .. } => {
                "check that the directory exists, is writable and has free space"
            }
            Failure::File { .. } => {
                "check the path and its permissions; to store a literal value, use `put KEY VALUE`"
            }
            Failure::BadLine { number: 1, .. } => {
                "no keys were imported; fix line 1 and retry, or use --format json for an object of keys and values"
            }
            Failure::BadLine { .. } => {
                "the earlier lines were imported; fix this line and resume with --from-line"
            }
            Failure::TooLong { .. } => "split the value across several keys",
            Failure::Unsure => "add --yes to confirm, or give a prefix that is not empty",
            Failure::Missed { .. } => {
                "start the nodes that are down first, or list them first in --order; `doctor` shows other causes"
            }
            Failure::NoTerminal => "use `top --once` to print a single table",
            Failure::Interrupted { writes: true } => {
                "read the current state before you retry the write"
            }
            Failure::Client(ClientError::Unreachable { source, .. })
                if !is_certificate_error(source) =>
            {
                "start a node with `conure-db`, or select other servers with --server URL or CONURE_SERVER"
            }
            Failure::Client(ClientError::Refused { problem, .. })
                if problem.code.is_empty()
                    && problem.status == 401
                    && problem.title.contains("etcdserver") =>
            {
                "the etcd port needs CONURE_USER and CONURE_PASSWORD, a client certificate, or a token from POST /v3/auth/authenticate in CONURE_TOKEN"
            }
            Failure::Client(ClientError::Refused { problem, .. })
                if problem.code.is_empty() && problem.status < 500 =>
            {
                "check that --server names a node's HTTP API (port 8081 by default), not its etcd or bare-key port"
            }
            Failure::Client(ClientError::Refused { problem, .. })
                if problem.code == "condition_failed" && problem.detail.ends_with("overwrite") =>
            {
                "add --overwrite to replace the key"
            }
            // A login does not help against a missing or invalid certificate.
            Failure::Client(ClientError::Refused { problem, .. })
                if problem.status == 401 && problem.detail.contains("certificate") =>
            {
                "to present a client certificate, use --server https://HOST:8443 with --ca, --cert and --key"
            }
            Failure::Client(_) => return self.server_code().and_then(hint_for_code),
            _ => return None,
        })
    }

    pub(crate) fn is_broken_pipe(&self) -> bool {
        matches!(self, Failure::Output(why) if why.kind() == io::ErrorKind::BrokenPipe)
    }
}
