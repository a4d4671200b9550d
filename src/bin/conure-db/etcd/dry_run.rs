//! `--dry-run SNAPSHOT`: a rehearsal of the migration while etcd still serves.
//!
//! It checks the flags, and imports the snapshot into a temporary directory. It binds no port, and leaves the data
//! directory alone, so it can run beside etcd with the flags that will replace etcd's.

mod members;

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Instant;

use actix::System;
use bytesize::ByteSize;
use conure_base::config::Config;
use conure_node::actors::space::is_near_quota;
use conure_shell::shell::signals::signal;
use conure_storage::storage::backup::etcd::{EtcdError, import_etcd, read_accounts, read_members};
use conure_storage::storage::backup::restore::RestoreError;
use conure_storage::storage::disk::Disk;
use conure_storage::storage::kv::Kv;
use conure_storage::storage::store::StoreOptions;
use conuredb::types::KeyRange;
use futures_util::future::select_all;
use rustix::fs::{Access, access};
use tempfile::TempDir;
use tokio::signal::unix::SignalKind;
use tokio::sync::oneshot;

use self::members::{Mismatch, SavedMembers};
use super::security::Certificates;
use super::topology::Topology;
use super::values::Values;
use super::{service, settings};
use crate::backup::new_node;
use crate::from_etcd::{self, is_etcd_directory};
use crate::keys::KeySource;
use crate::offline::{Failure, Verdict, format_count, open_target, quoted, run_tool};
use crate::options::backup_options;
use crate::options::import_options;

/// The free space that the import needs, as a multiple of the snapshot's size. It leaves room for an etcd on the same disk.
const SPACE_FACTOR: u64 = 3;

/// The result of a rehearsal.
#[derive(Default)]
struct Report {
    facts: Vec<String>,
    notes: Vec<String>,
    /// The problems that would make the migration fail, or lose data.
    problems: Vec<String>,
}

/// Exits with 0 if the migration would lose nothing, with 1 if there is a problem, and with 2 if the rehearsal failed.
pub fn run(values: Values, snapshot: PathBuf) -> ExitCode {
    run_tool(|out| {
        let config = settings::config(&values).map_err(Failure::CannotOpen)?;
        let scratch = scratch_directory(&config.data_dir).map_err(Failure::CannotOpen)?;
        let directory = scratch.path().to_owned();
        let rehearsal =
            unless_interrupted(move || rehearse(&values, config, &snapshot, &directory));
        let report = System::new().block_on(rehearsal).map_err(Failure::cannot_open)??;
        Ok(report.print(out)?)
    })
}

/// Creates a directory on the disk that `data_dir` will use or, if that is not writable, in `TMPDIR`.
fn scratch_directory(data_dir: &Path) -> Result<TempDir, String> {
    let data_dir = std::path::absolute(data_dir).map_err(|error| error.to_string())?;
    let nearest = data_dir.ancestors().find(|path| path.is_dir() && !is_etcd_directory(path));
    let create =
        |parent: &Path| tempfile::Builder::new().prefix("conuredb-dry-run-").tempdir_in(parent);
    let created = nearest.and_then(|parent| create(parent).ok());
    created.map_or_else(|| create(&std::env::temp_dir()), Ok).map_err(|error| {
        format!(
            "cannot create a temporary directory: {error}; give a writable --data-dir or TMPDIR"
        )
    })
}

/// Runs `work` on another thread, and returns early on a signal, so that the caller can still delete the copy of the data.
async fn unless_interrupted<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
    let mut signals = kinds.into_iter().map(signal).collect::<io::Result<Vec<_>>>()?;
    let (sender, result) = oneshot::channel();
    std::thread::spawn(move || drop(sender.send(work())));
    tokio::select! {
        result = result => result.map_err(io::Error::other),
        _ = select_all(signals.iter_mut().map(|it| Box::pin(it.recv()))) => Err(io::Error::other("the dry run was interrupted")),
    }
}

fn rehearse(
    values: &Values,
    mut config: Config,
    snapshot: &Path,
    scratch: &Path,
) -> Result<Report, Failure> {
    let mut report = Report::default();
    report.problems.extend(unusable_directory("--data-dir", &config.data_dir, scratch));
    report.problems.extend(
        config.storage.log_dir.as_ref().and_then(|it| unusable_directory("--wal-dir", it, scratch)),
    );
    // Automatic TLS writes its certificates into the data directory.
    config.data_dir = scratch.to_owned();
    let topology = check_flags(values, &mut config).map_err(Failure::CannotOpen)?;
    if values.text("initial-cluster-state") == Some("existing") {
        report.problems.push("the members would not find each other; set --initial-cluster-state new, and list all of them in --initial-cluster".into());
    }
    if let Some(variable) =
        values.empty_password_variable.as_ref().filter(|_| config.root_password.is_none())
    {
        report
            .problems
            .push(format!("a new member would not start, because {variable} is empty; remove it"));
    }
    if values.text("name").is_some_and(|name| name != config.node_id) {
        report.notes.push(format!("to import on this member, use --node-id {}", config.node_id));
    }
    report.notes.append(&mut config.warnings);
    report.notes.extend(values.ineffective().iter().map(|flag| format!("{flag} has no effect")));

    let path = from_etcd::find_database(snapshot).map_err(Failure::CannotOpen)?;
    let file = from_etcd::open(&path).map_err(Failure::CannotOpen)?;
    let disk = open_target(&scratch.join("data"), &KeySource::of_node(&config).load()?)?;
    let snapshot_bytes = file.metadata().map_err(Failure::cannot_open)?.len();
    check_space(&*disk, scratch, snapshot_bytes)?;
    let unreadable =
        |error: RestoreError| Failure::CannotOpen(format!("{}: {error}", path.display()));
    let members = SavedMembers::parse(&read_members(&file).map_err(unreadable)?)
        .map_err(|cause| Failure::CannotOpen(format!("{}: {cause}", path.display())))?;
    let name = values.text("name").unwrap_or(&config.node_id);
    match members.compare(name, &topology.peer_url, topology.initial_members()) {
        Some(Mismatch::Outdated(problem)) => report.problems.push(problem),
        Some(Mismatch::Moved(note)) => report.notes.push(note),
        None => {}
    }
    let started = Instant::now();
    let accounts = match import_etcd(
        &disk,
        import_options(config.compression),
        &new_node(&config.node_id)?,
        &file,
    ) {
        Ok((summary, accounts)) => {
            let (keys, leases) =
                (format_count(summary.keys, "key"), format_count(summary.leases, "lease"));
            report.facts.push(format!(
                "snapshot  {}, with {keys} and {leases} at revision {}",
                ByteSize(snapshot_bytes),
                summary.revision
            ));
            let parent = scratch.parent().unwrap_or(scratch).display();
            report.facts.push(format!(
                "import    took {:.1} s in {parent}",
                started.elapsed().as_secs_f64()
            ));
            report.examine_store(disk, &config)?;
            accounts
        }
        Err(RestoreError::Etcd(error @ EtcdError::Misfits(_))) => {
            report
                .problems
                .push(format!("the import would be refused, so its size is unknown: {error}"));
            read_accounts(&file).map_err(unreadable)?
        }
        Err(error) => return Err(unreadable(error)),
    };
    report.facts.push(format!("accounts  {}", from_etcd::summarize_accounts(&accounts.access)));
    if accounts.access.is_open() && !accounts.access.users.is_empty() && config.has_root_password()
    {
        report.problems.push("the store would be open despite the root password; enable authentication in etcd first".into());
    }
    report.notes.extend(accounts.renamings().cloned());
    report.problems.extend(accounts.omissions);
    Ok(report)
}

/// Returns why a member could not begin with this directory.
fn unusable_directory(flag: &str, directory: &Path, scratch: &Path) -> Option<String> {
    let absolute = std::path::absolute(directory).ok()?;
    let nearest = absolute.ancestors().find(|path| path.exists())?;
    let mut entries = std::fs::read_dir(&absolute).into_iter().flatten().flatten();
    let cause = if !nearest.is_dir() || access(nearest, Access::WRITE_OK).is_err() {
        format!("cannot be written, because {} is not a writable directory", nearest.display())
    } else {
        let found = entries.find(|it| it.path() != scratch && it.file_name() != "lost+found")?;
        format!("is not empty: it contains {}", found.file_name().display())
    };
    Some(format!(
        "{flag} {} {cause}; give a new directory, and keep etcd's for a rollback",
        directory.display()
    ))
}

/// Runs those checks of a start that do not depend on the data directory or on free ports.
fn check_flags(values: &Values, config: &mut Config) -> Result<Topology, String> {
    settings::policy(values, config)?;
    settings::kept_revisions(values)?;
    service::check_log_output(values)?;
    backup_options(config, "")?;
    let topology = Topology::read(values, config, false, None)?;
    Certificates::load(values, &topology, config)?;
    Ok(topology)
}

fn check_space(disk: &dyn Disk, scratch: &Path, snapshot_bytes: u64) -> Result<(), Failure> {
    let (free, needed) =
        (disk.free_bytes().map_err(Failure::cannot_open)?, SPACE_FACTOR * snapshot_bytes);
    if free >= needed {
        return Ok(());
    }
    Err(Failure::CannotOpen(format!(
        "the dry run needs {} in {}, but {} are free; give a --data-dir on a larger disk",
        ByteSize(needed),
        scratch.display(),
        ByteSize(free)
    )))
}

impl Report {
    /// Compares the imported store with the quota and with the limit on requests.
    fn examine_store(&mut self, disk: Arc<dyn Disk>, config: &Config) -> Result<(), Failure> {
        let kv = Kv::open(disk, StoreOptions::default()).map_err(Failure::cannot_open)?;
        self.compare_with_quota(kv.stats().live_bytes, config.quota_bytes);
        let (mut largest_bytes, mut largest_key) = (config.limits.max_value_bytes, None);
        for entry in kv.reader().snapshot().records(&KeyRange::default(), false, false) {
            let (key, record) = entry.map_err(Failure::cannot_open)?;
            let bytes = key.as_bytes().len() + record.value.len();
            if bytes > largest_bytes {
                (largest_bytes, largest_key) = (bytes, Some(key));
            }
        }
        self.problems.extend(largest_key.map(|key| {
            format!("the key {} could not be written again; raise --max-request-bytes above {largest_bytes}", quoted(key.as_bytes()))
        }));
        Ok(())
    }

    fn compare_with_quota(&mut self, used_bytes: u64, quota_bytes: u64) {
        let share = match (100 * used_bytes).checked_div(quota_bytes) {
            Some(percent) => format!("{percent} % of the quota of {}", ByteSize(quota_bytes)),
            None => "without a quota".to_owned(),
        };
        self.facts.push(format!("store     {}, {share}", ByteSize(used_bytes)));
        if is_near_quota(used_bytes, quota_bytes) {
            let effect = if used_bytes >= quota_bytes {
                "refuse puts"
            } else {
                "keep almost no history, and soon refuse puts"
            };
            // History may take half of the quota.
            self.problems.push(format!(
                "the store would {effect}; raise --quota-backend-bytes to {} or more",
                2 * used_bytes
            ));
        }
    }

    fn print(&self, out: &mut dyn Write) -> io::Result<Verdict> {
        for (label, lines) in
            [("", &self.facts), ("note      ", &self.notes), ("PROBLEM   ", &self.problems)]
        {
            lines.iter().try_for_each(|line| writeln!(out, "{label}{line}"))?;
        }
        if self.problems.is_empty() {
            writeln!(out, "ready to migrate; nothing was changed")?;
            return Ok(Verdict::Intact);
        }
        writeln!(
            out,
            "not ready to migrate: {}; nothing was changed",
            format_count(self.problems.len(), "problem")
        )?;
        Ok(Verdict::Corrupt)
    }
}
