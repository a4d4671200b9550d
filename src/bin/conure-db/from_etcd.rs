//! `conure-db restore --from-etcd`, and the detection of etcd's data directories.

use std::fs::{File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use conure_base::config;
use conure_storage::storage::backup::etcd::{Accounts, EtcdError, FromEtcd, import_etcd};
use conure_storage::storage::backup::restore::{NewNode, RestoreError};
use conure_storage::storage::bolt::read::{BoltError, BoltFile};
use conure_storage::storage::node_file::NodeFile;
use conuredb::types::Access;

use crate::backup::{
    RestoreArgs, format_finding, new_node, read_error, report_bad_input, shell_quote,
};
use crate::etcd::wal;
use crate::foreign_files::holds_raft_files;
use crate::offline::{Failure, Verdict, format_count, open_target};
use crate::options::import_options;

/// The path of etcd's database file relative to each directory that the user may give: etcd's data directory, `member`,
/// or `member/snap`.
const DATABASE_PATHS: [&str; 3] = ["member/snap/db", "snap/db", "db"];

pub fn run(args: &RestoreArgs, source: &Path, out: &mut dyn Write) -> Result<Verdict, Failure> {
    let compression =
        config::compression(args.compression.as_deref()).map_err(Failure::CannotOpen)?;
    let path = find_database(source).map_err(Failure::CannotOpen)?;
    let file = open(&path).map_err(Failure::CannotOpen)?;
    if source.is_dir() {
        check_complete(&path, &file).map_err(Failure::CannotOpen)?;
    }
    let disk = open_target(&args.data_dir, &args.keys.load()?)?;
    let node = new_node(&args.node_id)?;
    let mut options = import_options(compression);
    options.with_accounts = !args.no_users;
    match import_etcd(&disk, options, &node, file) {
        Ok(outcome) => {
            out.write_all(describe_restore(args, &path, &node, &outcome).as_bytes())?;
            Ok(Verdict::Intact)
        }
        Err(RestoreError::Etcd(error))
            if !matches!(
                error,
                EtcdError::Misfits(_) | EtcdError::File(BoltError::Read { .. })
            ) =>
        {
            let is_other_format = matches!(
                error,
                EtcdError::OfConure | EtcdError::File(BoltError::Foreign | BoltError::Packed)
            );
            report_bad_input(args, &format_finding(&path, &error, is_other_format), out)
        }
        Err(error) => Err(Failure::cannot_open(error)),
    }
}

/// Refuses the database of a member whose write-ahead log has later requests, as after a crash. etcd may have acknowledged them.
fn check_complete(path: &Path, file: &File) -> Result<(), String> {
    // The import reports a file that is damaged.
    let Ok(Some(applied)) = consistent_index(file) else { return Ok(()) };
    let log = std::path::absolute(path)
        .unwrap_or_default()
        .ancestors()
        .nth(2)
        .unwrap_or(path)
        .join("wal");
    let problem = match wal::count_requests_after(&log, applied) {
        Ok(Some(0)) => return Ok(()),
        Ok(Some(count)) => {
            format!("lacks {} that only its write-ahead log has", format_count(count, "request"))
        }
        Ok(None) => format!(
            "may lack the last writes, and {} has no write-ahead log to tell",
            log.display()
        ),
        Err(error) => format!(
            "may lack the last writes, which only its write-ahead log shows; {}",
            read_error(&log, error)
        ),
    };
    Err(format!(
        "{} {problem}. Start etcd on its directory again and use `etcdctl snapshot save`, or stop it with SIGTERM. To import \
         the database without such writes, give that file instead of the directory",
        path.display()
    ))
}

/// Returns the index of the last entry that etcd has applied to its database.
fn consistent_index(file: &File) -> Result<Option<u64>, BoltError> {
    let mut file = BoltFile::open(file)?;
    let Some(mut bucket) = file.bucket(b"meta")? else { return Ok(None) };
    while let Some(entry) = bucket.next()? {
        if entry.key == b"consistent_index" {
            return Ok(bucket.file().read(entry.value)?.try_into().ok().map(u64::from_be_bytes));
        }
    }
    Ok(Some(0))
}

/// Returns whether `directory` holds etcd's files.
pub fn is_etcd_directory(directory: &Path) -> bool {
    // Empty folders may have been prepared, and this node's own log may be in one.
    ["member/snap/db", "snap/db"].iter().any(|database| directory.join(database).exists())
        || ["member/snap", "member/wal"].iter().any(|it| holds_raft_files(&directory.join(it)))
}

/// Fails if `directory` holds etcd's files and no ConureDB data: a node would serve an empty store there.
pub fn reject_etcd_directory(directory: &Path) -> io::Result<()> {
    if !is_etcd_directory(directory) || holds_node(directory) {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "{} is an etcd data directory, which ConureDB cannot use in place. Stop etcd, import its data with \
         `conure-db restore --from-etcd {} --data-dir NEW_DIR` and this node's name as --node-id, and use NEW_DIR",
        directory.display(),
        shell_quote(directory)
    )))
}

/// Returns whether `directory` holds the identity or the store of a node.
pub fn holds_node(directory: &Path) -> bool {
    NodeFile::MAIN_FILES.iter().any(|name| directory.join(name).exists())
}

/// Returns `source`, or the database in it if it is a directory.
pub fn find_database(source: &Path) -> Result<PathBuf, String> {
    if !source.is_dir() {
        return Ok(source.to_owned());
    }
    let database = DATABASE_PATHS.iter().map(|name| source.join(name)).find(|path| path.is_file());
    database.ok_or_else(|| {
        format!(
            "the directory {} does not contain {}; give a file from `etcdctl snapshot save`, or an etcd data directory",
            source.display(),
            DATABASE_PATHS[0]
        )
    })
}

/// Opens and locks the file. A running etcd holds an exclusive lock on its database.
pub fn open(path: &Path) -> Result<File, String> {
    if path == "-" || path.metadata().is_ok_and(|it| !it.is_file()) {
        return Err("cannot read an etcd snapshot from a pipe; save it to a file first".to_owned());
    }
    let file = File::open(path).map_err(|error| read_error(path, error))?;
    match file.try_lock_shared() {
        Err(TryLockError::WouldBlock) => Err(format!(
            "{} is in use by etcd; stop etcd first, or use a file from `etcdctl snapshot save`",
            path.display()
        )),
        // Some file systems do not support locks.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(file),
    }
}

fn describe_restore(
    args: &RestoreArgs,
    from: &Path,
    node: &NewNode,
    (outcome, accounts): &(FromEtcd, Accounts),
) -> String {
    let FromEtcd { revision, keys, leases, had_users, has_sum } = outcome;
    let no_checksum_note = "          \
        the file has no checksum, so corrupt values are not detected. This is normal for a data directory;\n          \
        if the file came from `etcdctl snapshot save`, save it again\n";
    let users_warning = "          \
        etcd had authentication enabled, but users are not imported: ANYONE can read and write the new store.\n          \
        Create an administrator before clients can reach it: conuresh user add NAME --admin\n";
    format!(
        "restored  {} and {} of {}\n          into {}, as {} of the new cluster {}\n          at revision {revision}; \
         earlier revisions are compacted\n{}{}          stop etcd before you start the node: later writes to etcd \
         are not imported\n          in place of etcd, run `conure-db etcd` with etcd's flags and this directory; otherwise\n\
         start it with: conure-db --node-id {} --data-dir {}{}\n",
        format_count(keys, "key"),
        format_count(leases, "lease"),
        from.display(),
        args.data_dir.display(),
        node.name,
        node.cluster_id,
        if *has_sum { "" } else { no_checksum_note },
        if *had_users && args.no_users {
            users_warning.into()
        } else {
            describe_accounts(accounts)
        },
        node.name,
        shell_quote(&args.data_dir),
        args.keys.flag(),
    )
}

fn describe_accounts(Accounts { access, notes, .. }: &Accounts) -> String {
    let summary = format!("with {}", summarize_accounts(access));
    let summary = (access.users.len() + access.roles.len() > 0).then_some(summary);
    let warnings = notes.iter().map(|note| format!("WARNING: {note}"));
    summary.into_iter().chain(warnings).map(|line| format!("          {line}\n")).collect()
}

pub fn summarize_accounts(access: &Access) -> String {
    format!(
        "{} and {}; authentication is {}",
        format_count(access.users.len(), "user"),
        format_count(access.roles.len(), "role"),
        if access.is_open() { "disabled" } else { "enabled" }
    )
}
