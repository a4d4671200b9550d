//! `conure-db verify-backup` and `conure-db restore`: verify and restore a backup from `GET /backup`.

mod report;

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

use bytesize::ByteSize;
use conure_base::config;
use conure_node::actors::messages::archive::Target;
use conure_node::actors::raft::members::bootstrap::membership_of_one;
use conure_node::actors::raft::members::recover::encode_predecessors;
use conure_shell::shell::backup::EVENTUAL_EXTENSION;
use conure_storage::storage::TreeId;
use conure_storage::storage::backup::file::{BackupError, BackupHeader, Contents, verify};
use conure_storage::storage::backup::restore::{
    NO_PREDECESSORS, NewNode, Predecessors, RestoreError, restore,
};
use conure_storage::storage::bolt::read::{BoltError, GZIP_MAGIC};
use conure_storage::storage::encryption::Keyring;
use conure_storage::storage::encryption::stream::{self, Decryptor};
use conure_storage::storage::store::StoreOptions;
use conuredb::env::{Clock, Random};
use conuredb::os::{OsClock, OsRandom};
use conuredb::types::{ClusterId, MAX_NODE_NAME_BYTES};
use serde_json::{Value, json};

pub use self::report::{
    describe_cluster, describe_restore, next_revision_line, start_instructions,
};
use crate::keys::KeySource;
use crate::offline::{Failure, Verdict, data_dir, format_count, open_target, run_tool, tree_name};
use crate::serve::EVENTUAL_DIR;
use crate::{from_etcd, location};

/// Buffer size for reading a backup.
const READ_BUFFER_BYTES: usize = 256 * 1024;

/// The file name that selects standard input.
const STDIN: &str = "-";

/// Verify the checksums and completeness of a backup
///
/// Exit codes: 0 if the backup is intact, 1 if it is corrupt, incomplete or in another format, 2 if it cannot be read.
#[derive(clap::Args)]
pub struct VerifyArgs {
    /// Backup file from `conuresh backup` or `GET /backup`, - for standard input, or the location of a continuous backup
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Print the result as one JSON object
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    keys: KeySource,
}

/// Restore a backup into the data directory of a new single-node cluster
///
/// Restores all keys with their revisions and expiry times, and the client sessions that deduplicate retried writes.
/// History is not restored. New revisions start far above any revision of the old cluster, so that old cursors, watches
/// and fencing tokens are rejected instead of misinterpreted. The first revision is derived from this machine's clock,
/// so the clock must be correct.
///
/// The node bootstraps a cluster with a new ID, which other nodes join as usual (--seeds). Start it with the same
/// --node-id as given here. The directory must be empty or not exist. A failed restore leaves it empty, and a node
/// refuses to start on a directory whose restore was interrupted by a crash.
///
/// With --from-etcd, the source is an etcd snapshot. Keys keep their revisions, and leases restart with their full TTL
/// when the node starts. Revisions continue from etcd's last one, and earlier revisions count as compacted. Users
/// keep their roles and passwords. Members are not imported. `conure-db etcd --dry-run FILE` rehearses the import.
///
/// Exit codes: 0 on success, 1 if the file is corrupt, incomplete or in another format, 2 for any other error.
#[derive(clap::Args)]
pub struct RestoreArgs {
    #[command(flatten)]
    source: Source,
    /// Data directory to create
    #[arg(long, value_name = "DIR", env = "CONURE_DATA_DIR", default_value = "./data", value_parser = data_dir())]
    pub data_dir: PathBuf,
    /// Name of the node that will use the directory
    #[arg(long, value_name = "NAME", env = "CONURE_NODE_ID", default_value = "node1", value_parser = node_name)]
    pub node_id: String,
    /// With --from-etcd, leave out users and roles, so that authentication is off
    #[arg(long, conflicts_with = "from")]
    pub no_users: bool,
    /// Compression of the values from etcd or from the log of a continuous backup: value, dictionary (continuous backup only) or off [default: CONURE_STORAGE__COMPRESSION, or value]
    #[arg(long, value_name = "HOW")]
    pub compression: Option<String>,
    /// Restore this revision of a continuous backup, instead of the newest
    #[arg(long, value_name = "N", conflicts_with_all = ["at", "from_etcd"])]
    pub revision: Option<u64>,
    /// Restore the state at this time, such as 2026-12-24T09:30:00Z or '5m ago'
    #[arg(long, value_name = "TIME", conflicts_with = "from_etcd", value_parser = |text: &str| Target::parse_time(text, OsClock.unix_ms()))]
    pub at: Option<Target>,
    /// Timeline to restore if several clusters wrote to the location; `conure-db backups` lists them
    #[arg(long, value_name = "ID", conflicts_with = "from_etcd")]
    pub timeline: Option<String>,
    /// Replace the backup's cluster, as `recover` does: its members stop if they return and find this node
    #[arg(long, conflicts_with = "from_etcd")]
    quorum_is_lost: bool,
    #[command(flatten)]
    pub keys: KeySource,
}

impl RestoreArgs {
    pub fn predecessors(&self) -> Predecessors<'static> {
        if self.quorum_is_lost { &encode_predecessors } else { &|_, _| Ok(None) }
    }
}

#[derive(clap::Args)]
#[group(required = true, multiple = false)]
struct Source {
    /// Backup file, - for standard input, or the location of a continuous backup
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    /// Snapshot from `etcdctl snapshot save`, or the data directory of an etcd that was stopped cleanly
    #[arg(long, value_name = "FILE")]
    from_etcd: Option<PathBuf>,
}

impl RestoreArgs {
    /// Replaces the default name with that in the file of `--config`. The loading of the keys reports an invalid file.
    pub fn named_as_configured(mut self) -> RestoreArgs {
        if self.node_id == config::Config::default().node_id
            && let Ok(Some(settings)) = self.keys.node_settings()
        {
            self.node_id = settings.node_id;
        }
        self
    }
}

/// Validates a node name by the same rules as the setting `node_id`.
pub fn node_name(text: &str) -> Result<String, String> {
    config::node_id(text).map_err(|problem| {
        format!("the node name {problem}; expected 1 to {MAX_NODE_NAME_BYTES} characters from A-Z a-z 0-9 . _ -")
    })
}

pub fn run_verify(args: &VerifyArgs) -> ExitCode {
    run_tool(|out| {
        let keys = args.keys.load()?;
        if let Some(text) = location::as_location(&args.file) {
            return location::verify(text, keys, args.json, out);
        }
        let (mut verdict, mut document, mut text) = verify_file(&args.file, &keys, args.json, out)?;
        if let Some(second) = eventual_backup_beside(&args.file) {
            let (second_verdict, second_document, second_text) =
                verify_file(&second, &keys, args.json, out)?;
            if matches!(second_verdict, Verdict::Corrupt) {
                (verdict, document["status"]) = (second_verdict, "damaged".into());
            }
            (document["eventual"], text) = (second_document, text + &second_text);
        }
        match args.json {
            true => writeln!(out, "{document}")?,
            false => out.write_all(text.as_bytes())?,
        }
        Ok(verdict)
    })
}

/// Returns the backup of the eventual store that `conuresh backup` has written beside a file, if there is one.
fn eventual_backup_beside(file: &Path) -> Option<PathBuf> {
    Some(file.with_added_extension(EVENTUAL_EXTENSION)).filter(|it| file != STDIN && it.exists())
}

/// Returns the verdict on one file, with the report as JSON and as text.
fn verify_file(
    file: &Path,
    keys: &Keyring,
    is_json: bool,
    out: &mut dyn io::Write,
) -> Result<(Verdict, Value, String), Failure> {
    let opened = open(file, keys).map_err(|error| read_error(file, error));
    let verified = opened.and_then(|input| match verify_input(file, input, keys) {
        Err(BackupError::Read { offset, source }) => {
            Err(format!("{} at byte {offset}", read_error(file, source)))
        }
        result => Ok(result),
    });
    match verified {
        Err(reason) if is_json => {
            writeln!(out, "{}", json!({ "status": "unopened", "error": reason }))?;
            Err(Failure::CannotOpen(reason))
        }
        Err(reason) => Err(Failure::CannotOpen(reason)),
        Ok(Ok((document, text))) => Ok((Verdict::Intact, document, text)),
        Ok(Err(error)) => {
            let document = json!({ "status": "damaged", "error": error.to_string(), "offset": offset(&error) });
            Ok((Verdict::Corrupt, document, format_finding(file, &error, is_other_format(&error))))
        }
    }
}

/// Verifies a backup as far as the keys allow, and returns the report as JSON and as text.
fn verify_input(file: &Path, input: Input, keys: &Keyring) -> Result<(Value, String), BackupError> {
    match input {
        Input::Encrypted(decryptor) if !keys.is_configured() => {
            let (key_id, bytes) = decryptor.verify_checksums()?;
            let text = format!(
                "backup    of {}, encrypted with key {key_id}; without the key, only checksums were verified\n\
                 {} is sound and complete\n",
                ByteSize(bytes),
                file.display()
            );
            Ok((
                json!({ "status": "sound", "key_id": key_id.to_string(), "bytes": bytes, "decrypted": false }),
                text,
            ))
        }
        input => verify(input.into_plain()).map(|it| (to_json(&it), describe(file, &it))),
    }
}

pub fn run_restore(args: &RestoreArgs) -> ExitCode {
    run_tool(|out| {
        let path = match &args.source {
            Source { from_etcd: Some(path), .. } => return from_etcd::run(args, path, out),
            Source { from, .. } => from.as_deref().unwrap_or(Path::new(STDIN)),
        };
        let keys = args.keys.load()?;
        if let Some(text) = location::as_location(path) {
            return location::restore(args, text, keys, out);
        }
        let input =
            open(path, &keys).map_err(|error| Failure::CannotOpen(read_error(path, error)))?;
        if args.revision.is_some() || args.at.is_some() || args.timeline.is_some() {
            return Err(Failure::cannot_open(
                "a backup file holds one state; --revision, --at and --timeline need a continuous backup, such as \
                 --from s3://acme/prod",
            ));
        }
        if args.compression.is_some() {
            return Err(Failure::cannot_open(
                "a backup file keeps its values as its source stored them; leave out --compression, and run `conuresh compact` \
                 once the node runs with its setting",
            ));
        }
        let disk = open_target(&args.data_dir, &keys)?;
        let node = new_node(&args.node_id)?;
        match restore(
            &disk,
            StoreOptions::default(),
            &node,
            input.into_plain(),
            args.predecessors(),
        ) {
            Ok(outcome) => {
                if let Some(second) = eventual_backup_beside(path).filter(|_| !outcome.is_eventual)
                {
                    restore_eventual_store(args, &second, &keys, out)?;
                }
                out.write_all(describe_restore(args, &node, &outcome, None).as_bytes())?;
                Ok(Verdict::Intact)
            }
            Err(RestoreError::Backup(error)) if is_bad_contents(&error) => {
                report_bad_input(args, &format_finding(path, &error, is_other_format(&error)), out)
            }
            Err(error) => Err(Failure::cannot_open(error)),
        }
    })
}

/// Restores the eventual store into a directory that has the Raft store already.
fn restore_eventual_store(
    args: &RestoreArgs,
    file: &Path,
    keys: &Keyring,
    out: &mut dyn io::Write,
) -> Result<(), Failure> {
    let directory = args.data_dir.join(EVENTUAL_DIR);
    let failed = |error: &dyn std::fmt::Display| {
        Failure::CannotOpen(format!(
            "the Raft store was restored into {}, but the eventual store was not, from {}: {error}. Restore another backup of it into {}",
            args.data_dir.display(),
            file.display(),
            directory.display()
        ))
    };
    let input = open(file, keys).map_err(|error| failed(&error))?.into_plain();
    let (disk, node) = (open_target(&directory, keys)?, new_node(&args.node_id)?);
    restore(&disk, StoreOptions::default(), &node, input, NO_PREDECESSORS)
        .map_err(|error| failed(&error))?;
    crate::eventual::detach(&*disk).map_err(|error| failed(&error))?;
    Ok(writeln!(
        out,
        "restored  the eventual store from {}; the node needs --eventual to serve it",
        file.display()
    )?)
}

/// Formats the line that reports an unusable file: `REFUSED` if it is in another format, and `DAMAGED` if it is
/// corrupt.
pub fn format_finding(path: &Path, error: &dyn std::error::Error, is_other_format: bool) -> String {
    let label = if is_other_format { "REFUSED" } else { "DAMAGED" };
    format!("{label}   {}: {error}\n", path.display())
}

/// Reports that a restore failed because of its input.
pub fn report_bad_input(
    args: &RestoreArgs,
    finding: &str,
    out: &mut dyn io::Write,
) -> Result<Verdict, Failure> {
    writeln!(out, "{finding}nothing was restored; {} is empty", args.data_dir.display())?;
    Ok(Verdict::Corrupt)
}

fn is_other_format(error: &BackupError) -> bool {
    matches!(error, BackupError::OfEtcd | BackupError::Foreign { .. } | BackupError::Version { .. })
}

/// Creates the identity of a node with this name that bootstraps a new cluster.
pub fn new_node(name: &str) -> Result<NewNode, Failure> {
    let node_id = OsRandom.next_u64();
    Ok(NewNode {
        name: name.to_owned(),
        node_id,
        cluster_id: ClusterId(OsRandom.next_u128()),
        membership: membership_of_one(node_id, name).map_err(Failure::cannot_open)?,
        now_ms: OsClock.unix_ms(),
    })
}

enum Input {
    Plain(Box<dyn Read>),
    Encrypted(Decryptor<Box<dyn Read>>),
}

impl Input {
    fn into_plain(self) -> Box<dyn Read> {
        match self {
            Input::Plain(reader) => reader,
            Input::Encrypted(decryptor) => Box::new(decryptor),
        }
    }
}

/// Opens a backup file or standard input. Rejects gzip-compressed input.
fn open(path: &Path, keys: &Keyring) -> io::Result<Input> {
    let mut reader: Box<dyn Read> = match path.as_os_str() == STDIN {
        true => Box::new(io::stdin().lock()),
        false => Box::new(BufReader::with_capacity(READ_BUFFER_BYTES, File::open(path)?)),
    };
    let mut first_bytes = Vec::new();
    let read = reader.by_ref().take(stream::MAGIC.len() as u64).read_to_end(&mut first_bytes);
    read.map_err(|error| match first_bytes.len() {
        0 => error,
        offset => io::Error::other(format!("{error} at byte {offset}")),
    })?;
    if first_bytes.starts_with(GZIP_MAGIC) {
        Err(io::Error::other(BoltError::Packed))
    } else if first_bytes == stream::MAGIC {
        Ok(Input::Encrypted(Decryptor::new(reader, keys.clone())))
    } else {
        Ok(Input::Plain(Box::new(io::Cursor::new(first_bytes).chain(reader))))
    }
}

pub fn read_error(path: &Path, error: io::Error) -> String {
    format!("cannot read {}: {error}", path.display())
}

/// Returns whether the error is caused by the contents of the backup rather than by I/O.
fn is_bad_contents(error: &BackupError) -> bool {
    !matches!(error, BackupError::Read { .. } | BackupError::Storage(_))
}

/// Returns the offset in the backup at which the error was found.
fn offset(error: &BackupError) -> u64 {
    match error {
        BackupError::Damaged { offset, .. }
        | BackupError::Truncated { offset }
        | BackupError::Trailing { offset }
        | BackupError::Read { offset, .. } => *offset,
        BackupError::OfEtcd
        | BackupError::Foreign { .. }
        | BackupError::Version { .. }
        | BackupError::Storage(_) => 0,
    }
}

/// The end of the year 9999, the latest time that RFC 3339 can express.
const LAST_DATE_MS: u64 = 253_402_300_799_000;

fn taken_at(header: &BackupHeader) -> String {
    let at = UNIX_EPOCH + Duration::from_millis(header.taken_at_ms.min(LAST_DATE_MS));
    humantime::format_rfc3339_seconds(at).to_string()
}

fn describe(file: &Path, contents: &Contents) -> String {
    let header = &contents.about;
    let mut text = format!(
        "backup    of cluster {}, taken {}\n          revision {}, applied {}\n          {} in {}, {}\n",
        header.cluster_id,
        taken_at(header),
        header.revision,
        header.applied,
        format_count(contents.records(), "record"),
        format_count(contents.pieces, "chunk"),
        ByteSize(contents.bytes)
    );
    text.push_str(&format!("          {:<14} {:>12}\n", "tree", "records"));
    for id in TreeId::all().filter(|id| contents.entries(*id) > 0) {
        let name = format!("{} {}", id.index(), tree_name(id));
        text.push_str(&format!("          {name:<14} {:>12}\n", contents.entries(id)));
    }
    text.push_str(&format!("{} is sound and complete\n", file.display()));
    text
}

fn to_json(contents: &Contents) -> Value {
    let header = &contents.about;
    let trees = TreeId::all().filter(|id| contents.entries(*id) > 0);
    json!({
        "status": "sound",
        "cluster_id": header.cluster_id.to_string(),
        "taken_at_ms": header.taken_at_ms,
        "revision": header.revision,
        "applied": { "term": header.applied.term, "index": header.applied.index },
        "bytes": contents.bytes,
        "pieces": contents.pieces,
        "records": contents.records(),
        "trees": trees.map(|id| json!({
            "number": id.index(),
            "name": tree_name(id),
            "entries": contents.entries(id),
        })).collect::<Vec<_>>(),
    })
}

/// Quotes a path as one word for a Unix shell.
pub fn shell_quote(path: &Path) -> String {
    let path = path.display().to_string();
    // Quoting fails only for a NUL byte, which no path contains.
    shlex::try_quote(&path).map(Cow::into_owned).unwrap_or(path)
}
