//! `conure-db verify-backup` and `conure-db restore`: what `GET /backup` gave, checked and brought back to life.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use conuredb::actors::raft::members::founding::membership_of_one;
use conuredb::config;
use conuredb::env::{Clock, Random};
use conuredb::os::{OsClock, OsRandom};
use conuredb::storage::TreeId;
use conuredb::storage::backup::file::{About, BackupError, Contents, verify};
use conuredb::storage::backup::restore::{NewNode, RestoreError, Restored, restore};
use conuredb::storage::disk::{Disk, FileDisk};
use conuredb::storage::store::StoreOptions;
use conuredb::text::{self, NotText};
use conuredb::types::{ClusterId, MAX_NODE_NAME_BYTES};
use serde_json::{Value, json};

use crate::from_etcd;
use crate::offline::{Failure, Verdict, count, data_dir, say, size, tree_name};

/// How much of a file is read at a time.
const READ_BYTES: usize = 256 * 1024;

/// What stands for standard input.
const STDIN: &str = "-";

/// Check a backup: read all of it, compare every checksum, see that it is complete
///
/// Exits with 0 when all is sound, 1 when it is damaged or incomplete, 2 when it cannot be read.
#[derive(clap::Args)]
pub struct VerifyArgs {
    /// File that `GET /backup` or `conuresh backup` gave; - for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

/// Make a data directory of a backup, for a new cluster that begins with one node
///
/// The node keeps records with their revisions and deadlines, and what makes retried writes apply once. The past is not
/// kept: what comes next has revisions far above all that the old cluster gave out, so that cursors, watches and fencing
/// tokens of before are refused and never mistaken. For that this machine's clock should be right. The node founds a
/// cluster with an id of its own, which others join as any cluster (--seeds). Start it with the name given here. The
/// directory must be empty or missing; after an error it is empty, and after a crash no node starts on it.
///
/// With --from-etcd it is made of a snapshot of etcd: keys with their revisions, and leases, which begin anew when the node
/// starts. There revisions go on where etcd was, and what was before counts as compacted. Users, roles and members are not taken over.
///
/// Exits with 0 when it is restored, 1 when the backup is damaged or incomplete, 2 when something else is in the way.
#[derive(clap::Args)]
pub struct RestoreArgs {
    #[command(flatten)]
    source: Source,
    /// Data directory to make
    #[arg(long, value_name = "DIR", env = "CONURE_DATA_DIR", default_value = "./data", value_parser = data_dir())]
    pub data_dir: PathBuf,
    /// Name of the node that will run on it
    #[arg(long, value_name = "NAME", env = "CONURE_NODE_ID", default_value = "node1", value_parser = node_name)]
    pub node_id: String,
}

#[derive(clap::Args)]
#[group(required = true, multiple = false)]
struct Source {
    /// Backup to restore; - for standard input
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    /// Snapshot that `etcdctl snapshot save` made, or the data directory of an etcd that is stopped
    #[arg(long, value_name = "FILE")]
    from_etcd: Option<PathBuf>,
}

/// The names that `node_id` takes.
fn node_name(text: &str) -> Result<String, String> {
    config::node_id(text).map_err(|problem| {
        format!("it {problem}: a name is 1 to {MAX_NODE_NAME_BYTES} of A-Z a-z 0-9 . _ -")
    })
}

pub fn run_verify(args: &VerifyArgs) -> ExitCode {
    say(|out| {
        let opened = open(&args.file).map_err(|error| unopened(&args.file, error));
        let (verdict, document, text) = match opened.map(verify) {
            Err(reason) if args.json => {
                writeln!(out, "{}", json!({ "status": "unopened", "error": reason }))?;
                return Err(Failure::Unopened(reason));
            }
            Err(reason) => return Err(Failure::Unopened(reason)),
            Ok(Ok(contents)) => {
                let text = describe(&args.file, &contents);
                (Verdict::Sound, object(&contents), text)
            }
            Ok(Err(BackupError::Read { offset, source })) => {
                let reason = format!("{} at byte {offset}", unopened(&args.file, source));
                return Err(Failure::Unopened(reason));
            }
            Ok(Err(error)) => {
                let document = json!({ "status": "damaged", "error": error.to_string(), "offset": offset(&error) });
                (
                    Verdict::Damaged,
                    document,
                    format!("DAMAGED   {}: {error}\n", args.file.display()),
                )
            }
        };
        match args.json {
            true => writeln!(out, "{document}")?,
            false => out.write_all(text.as_bytes())?,
        }
        Ok(verdict)
    })
}

pub fn run_restore(args: &RestoreArgs) -> ExitCode {
    say(|out| {
        let path = match &args.source {
            Source { from_etcd: Some(path), .. } => return from_etcd::run(args, path, out),
            Source { from, .. } => from.as_deref().unwrap_or(Path::new(STDIN)),
        };
        let from = open(path).map_err(|error| Failure::Unopened(unopened(path, error)))?;
        let disk: Arc<dyn Disk> =
            Arc::new(FileDisk::open(&args.data_dir).map_err(Failure::unopened)?);
        let node = new_node(&args.node_id)?;
        match restore(&disk, StoreOptions::default(), &node, from) {
            Ok(new) => {
                out.write_all(restored(args, &node, &new).as_bytes())?;
                Ok(Verdict::Sound)
            }
            Err(RestoreError::Backup(error)) if is_damage(&error) => {
                damaged(args, path, &error, out)
            }
            Err(error) => Err(Failure::unopened(error)),
        }
    })
}

/// Tells that a file is at fault.
pub fn damaged(
    args: &RestoreArgs,
    path: &Path,
    error: &dyn std::error::Error,
    out: &mut dyn io::Write,
) -> Result<Verdict, Failure> {
    writeln!(out, "DAMAGED   {}: {error}", path.display())?;
    writeln!(out, "nothing was restored, {} is empty", args.data_dir.display())?;
    Ok(Verdict::Damaged)
}

/// A node of this name that begins a cluster of its own.
pub fn new_node(name: &str) -> Result<NewNode, Failure> {
    let node_id = OsRandom.next_u64();
    Ok(NewNode {
        name: name.to_owned(),
        node_id,
        cluster_id: ClusterId(OsRandom.next_u128()),
        membership: membership_of_one(node_id, name).map_err(Failure::unopened)?,
        now_ms: OsClock.unix_ms(),
    })
}

fn open(path: &Path) -> io::Result<Box<dyn Read>> {
    let mut from: Box<dyn BufRead> = match path.as_os_str() == STDIN {
        true => Box::new(io::stdin().lock()),
        false => Box::new(BufReader::with_capacity(READ_BYTES, File::open(path)?)),
    };
    let head = from.fill_buf()?;
    match text::decode(&head[..head.len().min(2)]) {
        Err(why @ NotText::Gzip) => Err(io::Error::other(why)),
        _ => Ok(Box::new(from)),
    }
}

pub fn unopened(path: &Path, error: io::Error) -> String {
    format!("cannot read {}: {error}", path.display())
}

/// Whether the backup itself is at fault.
fn is_damage(error: &BackupError) -> bool {
    !matches!(error, BackupError::Read { .. } | BackupError::Storage(_))
}

/// Where a backup is not what it should be.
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

/// The last moment that has a date of four digits.
const LAST_DATE_MS: u64 = 253_402_300_799_000;

fn taken_at(about: &About) -> String {
    let at = UNIX_EPOCH + Duration::from_millis(about.taken_at_ms.min(LAST_DATE_MS));
    humantime::format_rfc3339_seconds(at).to_string()
}

fn describe(file: &Path, contents: &Contents) -> String {
    let about = &contents.about;
    let mut text = format!(
        "backup    of cluster {}, taken {}\n          revision {}, applied {}\n          {} in {}, {}\n",
        about.cluster_id,
        taken_at(about),
        about.revision,
        about.applied,
        count(contents.records(), "record"),
        count(contents.pieces, "piece"),
        size(contents.bytes)
    );
    text.push_str(&format!("          {:<14} {:>12}\n", "tree", "records"));
    for id in TreeId::all().filter(|id| contents.entries(*id) > 0) {
        let name = format!("{} {}", id.index(), tree_name(id));
        text.push_str(&format!("          {name:<14} {:>12}\n", contents.entries(id)));
    }
    text.push_str(&format!("{} is sound and complete\n", file.display()));
    text
}

fn object(contents: &Contents) -> Value {
    let about = &contents.about;
    let trees = TreeId::all().filter(|id| contents.entries(*id) > 0);
    json!({
        "status": "sound",
        "cluster_id": about.cluster_id.to_string(),
        "taken_at_ms": about.taken_at_ms,
        "revision": about.revision,
        "applied": { "term": about.applied.term, "index": about.applied.index },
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

/// A path as one word of a shell.
pub fn word(path: &Path) -> String {
    let path = path.display().to_string();
    // No path holds the one byte that cannot be quoted.
    shlex::try_quote(&path).map(Cow::into_owned).unwrap_or(path)
}

fn restored(args: &RestoreArgs, node: &NewNode, new: &Restored) -> String {
    let (directory, about) = (args.data_dir.display(), &new.about);
    format!(
        "restored  revision {} of cluster {}, taken {}\n          into {directory}, as {} of the new cluster {}\n\
         {}{}\n",
        about.revision,
        about.cluster_id,
        taken_at(about),
        node.name,
        node.cluster_id,
        begins_with(new),
        how_to_start(node, &args.data_dir, new),
    )
}

/// How the node in a directory that was just made is started.
pub fn how_to_start(NewNode { name, .. }: &NewNode, directory: &Path, new: &Restored) -> String {
    if !new.is_eventual {
        return format!("start it with: conure-db --node-id {name} --data-dir {}", word(directory));
    }
    // A KVS node has its files in `data_dir/node_id`.
    let directory = std::path::absolute(directory).unwrap_or_else(|_| directory.into());
    let data_dir = directory.parent().unwrap_or(&directory);
    let expected = data_dir.join(name);
    if directory != expected && directory.ends_with(crate::serve::BESIDE) {
        return format!(
            "start it with: conure-db --node-id {name} --data-dir {} --eventual",
            word(data_dir)
        );
    }
    let first = match directory == expected {
        true => String::new(),
        false => format!("rename it to {}, and ", word(&expected)),
    };
    format!(
        "{first}start it with `conure-db kvs FILE`, where FILE has node_id: {name:?} and data_dir: {data_dir:?}"
    )
}

/// What became of the revisions.
pub fn begins_with(new: &Restored) -> String {
    format!("          its revisions begin with {}: earlier positions are refused\n", new.revision)
}
