//! `backups`, `verify-backup` and `restore` on the location of a continuous backup.

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use bytesize::ByteSize;
use conure_base::config;
use conure_node::actors::backup::{Archive, ArchiveError, Rebuilt, Verification};
use conure_node::actors::messages::archive::{Inventory, Target, format_time};
use conure_shell::shell::Progress;
use conure_storage::storage::backup::restore::NewDirectory;
use conure_storage::storage::encryption::Keyring;
use conure_storage::storage::store::StoreOptions;
use conuredb::os::location;
use serde_json::json;

use crate::backup::{RestoreArgs, describe_restore, format_finding, new_node, report_bad_input};
use crate::keys::KeySource;
use crate::offline::{Failure, Verdict, format_count, open_target, run_tool};

/// List the revisions and times that a continuous backup can restore
///
/// Needs no key. Exit codes: 0 on success, 1 if objects are missing, 2 if the location cannot be read or is empty.
#[derive(clap::Args)]
pub struct ListArgs {
    /// Directory or URL, as given to --backup-to
    #[arg(value_name = "LOCATION", env = "CONURE_BACKUP_TO", hide_env_values = true)]
    location: String,
    /// Print the result as one JSON object
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    keys: KeySource,
}

impl From<ArchiveError> for Failure {
    fn from(error: ArchiveError) -> Failure {
        Failure::cannot_open(error)
    }
}

/// Returns an argument as text if it is a location rather than a backup file.
pub fn as_location(argument: &Path) -> Option<&str> {
    argument.to_str().filter(|text| argument.is_dir() || text.contains("://") && !argument.exists())
}

fn open(text: &str, keys: Keyring) -> Result<Archive, Failure> {
    let parsed =
        text.parse().map_err(|problem| Failure::CannotOpen(format!("the location {problem}")))?;
    Ok(Archive { location: location::open(&parsed, "").map_err(Failure::CannotOpen)?, keys })
}

pub fn run_list(args: &ListArgs) -> ExitCode {
    run_tool(|out| list(args, args.keys.load()?, out))
}

#[tokio::main(flavor = "current_thread")]
async fn list(args: &ListArgs, keys: Keyring, out: &mut dyn Write) -> Result<Verdict, Failure> {
    let archive = open(&args.location, keys)?;
    let inventory = archive.nonempty_catalog().await?.inventory(&archive);
    match args.json {
        true => writeln!(out, "{}", json!(inventory))?,
        false => print(&inventory, out)?,
    }
    Ok(verdict(&inventory))
}

fn verdict(inventory: &Inventory) -> Verdict {
    if inventory.problems.is_empty() { Verdict::Intact } else { Verdict::Corrupt }
}

fn print(inventory: &Inventory, out: &mut dyn Write) -> std::io::Result<()> {
    let (objects, snapshots) =
        (format_count(inventory.objects, "object"), format_count(inventory.snapshots, "snapshot"));
    writeln!(
        out,
        "location  {}: {} in {objects}, {snapshots}",
        inventory.location,
        ByteSize(inventory.bytes)
    )?;
    let keys = inventory.key_ids.join(", ");
    writeln!(out, "keys      {}", if keys.is_empty() { "none (not encrypted)" } else { &keys })?;
    let mut previous = None;
    for range in &inventory.ranges {
        match previous.replace(range).filter(|it| it.cluster_id == range.cluster_id) {
            None => writeln!(out, "cluster   {}", range.cluster_id)?,
            Some(it) if it.last_revision + 1 < range.first_revision => {
                writeln!(
                    out,
                    "gap       revisions {} to {}",
                    it.last_revision + 1,
                    range.first_revision - 1
                )?;
            }
            Some(_) => {}
        }
        let [first, last] = [range.first_time_ms, range.last_time_ms].map(format_time);
        writeln!(
            out,
            "revisions {} to {}, from {first} to {last}",
            range.first_revision, range.last_revision
        )?;
        writeln!(out, "          timeline {}", range.timeline)?;
    }
    for fork in &inventory.forks {
        writeln!(
            out,
            "FORKED    the store went back to an older state before {}",
            format_time(fork.found_at_ms)
        )?;
        writeln!(
            out,
            "          only timeline {} has the writes that it lost",
            fork.abandoned_timeline
        )?;
    }
    if inventory.shared {
        writeln!(out, "SHARED    two clusters write here; a restore needs --timeline")?;
    }
    inventory.problems.iter().try_for_each(|problem| writeln!(out, "DAMAGED   {problem}"))
}

#[tokio::main(flavor = "current_thread")]
pub async fn verify(
    text: &str,
    keys: Keyring,
    is_json: bool,
    out: &mut dyn Write,
) -> Result<Verdict, Failure> {
    let verified = async {
        let archive = open(text, keys)?;
        let (catalog, bar) = (archive.nonempty_catalog().await?, Progress::new("verify", Some(0)));
        let found =
            catalog.verify(&archive, &|done, total| bar.set_with_total(done, total)).await?;
        Ok((catalog.inventory(&archive), found))
    };
    let verified = verified.await;
    if let (true, Err(Failure::CannotOpen(reason))) = (is_json, &verified) {
        writeln!(out, "{}", json!({ "status": "unopened", "error": reason }))?;
    }
    let (mut inventory, Verification { problems, undecrypted, .. }) = verified?;
    inventory.problems = problems.into_iter().collect();
    let is_intact = inventory.problems.is_empty();
    if is_json {
        let mut document = json!(inventory);
        document["status"] = if is_intact { "sound" } else { "damaged" }.into();
        document["decrypted"] = (undecrypted == 0).into();
        writeln!(out, "{document}")?;
        return Ok(verdict(&inventory));
    }
    print(&inventory, out)?;
    if undecrypted > 0 {
        writeln!(out, "without the key, only checksums and continuity were verified")?;
    }
    writeln!(
        out,
        "{text} is {}",
        if is_intact { "valid and complete" } else { "corrupt or incomplete" }
    )?;
    Ok(verdict(&inventory))
}

#[tokio::main(flavor = "current_thread")]
pub async fn restore(
    args: &RestoreArgs,
    text: &str,
    keys: Keyring,
    out: &mut dyn Write,
) -> Result<Verdict, Failure> {
    let compression =
        config::compression(args.compression.as_deref()).map_err(Failure::CannotOpen)?;
    let archive = open(text, keys)?;
    let target = args.revision.map(Target::Revision).or(args.at).unwrap_or(Target::Newest);
    let catalog = archive.catalog_for(target, args.timeline.as_deref()).await?;
    let catalog = if catalog.is_empty() { archive.nonempty_catalog().await? } else { catalog };
    let (disk, node) = (open_target(&args.data_dir, &archive.keys)?, new_node(&args.node_id)?);
    let directory = NewDirectory::create(&disk, &node).map_err(Failure::cannot_open)?;
    let rebuilt = async {
        let (plan, bar) =
            (catalog.plan(target, args.timeline.as_deref())?, Progress::new("restore", Some(0)));
        plan.run(&archive, &disk, &StoreOptions::default(), compression, &|done, total| {
            bar.set_with_total(done, total)
        })
        .await
    };
    let Rebuilt { replay, cluster_id, mut warnings, is_unauthenticated, .. } = match rebuilt.await {
        Err(error @ ArchiveError::Corrupt(_)) => {
            return report_bad_input(args, &format_finding(text.as_ref(), &error, false), out);
        }
        rebuilt => rebuilt?,
    };
    warnings.extend(
        is_unauthenticated
            .then(|| "the backup is not encrypted, so the key does not prove its origin".into()),
    );
    if let Target::Time(ms) = target
        && let Some(last) =
            catalog.inventory(&archive).ranges.last().filter(|it| it.last_time_ms < ms)
    {
        let end = format_time(last.last_time_ms);
        warnings.push(format!("the backup ends at {end}; if the cluster wrote between then and {target}, those writes are missing"));
    }
    warnings.iter().for_each(|warning| eprintln!("conure-db: warning: {warning}"));
    let restored =
        directory.fill(replay, cluster_id, args.predecessors()).map_err(Failure::cannot_open)?;
    out.write_all(describe_restore(args, &node, &restored, Some(text)).as_bytes())?;
    Ok(Verdict::Intact)
}

/// Returns the `backup_to` with which a node writes to the location `text`, if it adds `folder` to that setting.
pub fn setting_for(text: &str, folder: &str) -> Option<String> {
    let (path, query) =
        text.split_at(text.find('?').filter(|_| text.contains("://")).unwrap_or(text.len()));
    let path = if text.contains("://") {
        path.to_owned()
    } else {
        std::path::absolute(path).ok()?.display().to_string()
    };
    Some(format!("{}{query}", path.trim_end_matches('/').strip_suffix(folder)?))
}
