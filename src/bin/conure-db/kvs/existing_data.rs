//! Refuses to create an empty node where the files show that the operator meant existing data.
//!
//! An operator who does want a new node there says so by creating its directory.

use std::fs;
use std::path::{Path, PathBuf};

use conure_base::config::kvs::KvsConfig;
use conure_storage::storage::disk::FileDisk;
use conure_storage::storage::identity::Identity;
use conure_storage::text;

use crate::directory_checks::read_identity;
use crate::from_etcd::holds_node;

const MAX_CONFIGURATION_BYTES: u64 = 1 << 20;

/// Checks a node whose configuration file is `file`.
pub fn check(config: &KvsConfig, file: &Path) -> Result<(), String> {
    let directory = config.node_dir();
    // If the directory is unreadable, the start fails next and says why.
    if directory.try_exists().unwrap_or(true) {
        return Ok(());
    }
    let cause = other_configuration(file)
        .or_else(|| misplaced_data(config, file))
        .or_else(|| other_node(config));
    let Some(cause) = cause else { return Ok(()) };
    Err(format!(
        "refusing to start the new, empty node {}: {cause}. If you do want a new node, create the directory {} first",
        config.node_id,
        directory.display()
    ))
}

/// Looks for the configuration file that was meant instead of a missing one.
fn other_configuration(file: &Path) -> Option<String> {
    if file.exists() {
        return None;
    }
    let of_variable =
        std::env::var("CONURE_CONFIG").ok().map(|it| PathBuf::from(text::unquoted(&it)));
    let directory = file.parent().filter(|it| *it != Path::new("")).unwrap_or(Path::new("."));
    let similar = entries(directory)
        .filter_map(|path| Some(file.with_file_name(path.file_name()?)))
        .filter(|path| {
            let stem = path.file_stem().unwrap_or_default();
            [file.file_stem(), file.file_name()]
                .into_iter()
                .flatten()
                .any(|it| it.eq_ignore_ascii_case(stem))
        });
    let found = of_variable.into_iter().chain(similar).find(|path| is_configuration(path))?;
    Some(format!(
        "{} does not exist, but {} does; give that file as the argument",
        file.display(),
        found.display()
    ))
}

/// Returns whether a file is a valid configuration with a setting, and not, for example, the log of the same name.
fn is_configuration(path: &Path) -> bool {
    let is_small =
        fs::metadata(path).is_ok_and(|it| it.is_file() && it.len() <= MAX_CONFIGURATION_BYTES);
    let is_valid = |text: &str| text.contains(':') && KvsConfig::parse("", text, "").is_ok();
    is_small
        && fs::read(path).is_ok_and(|bytes| text::decode(&bytes).is_ok_and(|text| is_valid(&text)))
}

/// Looks for data that `data_dir` narrowly misses.
fn misplaced_data(config: &KvsConfig, file: &Path) -> Option<String> {
    let (data_dir, shown) = (Path::new(&config.data_dir), &config.data_dir);
    if let Some(identity) = read_identity(data_dir).filter(|it| it.is_eventual) {
        return Some(format!(
            "data_dir {shown} is itself the directory of node {0}; that directory must be named {0}, and data_dir must \
             be its parent",
            identity.name
        ));
    }
    let is_value_log = |path: PathBuf| path.extension().is_some_and(|it| it == "vlog");
    if [data_dir, &data_dir.join("badger")].into_iter().flat_map(entries).any(is_value_log) {
        return Some(format!(
            "{shown} holds the BadgerDB files of the KVS project, which this program cannot read; choose another \
             data_dir, and copy the values through the API"
        ));
    }
    let beside_file = file.parent()?.join(config.node_dir());
    holds_node(&beside_file).then(|| {
        format!(
            "its data is in {}, but a relative data_dir starts at the working directory; start it there, or make \
             data_dir absolute",
            beside_file.display()
        )
    })
}

/// Looks for a stopped node in `data_dir` that this one may have been, unless it has seeds, from which it gets the data.
fn other_node(config: &KvsConfig) -> Option<String> {
    let is_meant = |directory: &PathBuf| {
        let name = directory.file_name().unwrap_or_default().to_string_lossy();
        // A directory such as `node1.old` was moved away on purpose.
        let was_moved = |it: &Identity| name != it.name && name.contains(&it.name);
        read_identity(directory).is_none_or(|it| it.is_eventual && !was_moved(&it))
    };
    let stopped = entries(Path::new(&config.data_dir))
        .filter(|it| holds_node(it) && is_meant(it) && FileDisk::open_read_only(it).is_ok());
    let mut found = Vec::from_iter(stopped.map(|it| it.display().to_string()));
    found.sort();
    (config.seed_nodes.is_empty() && !found.is_empty()).then(|| {
        format!(
            "it has no seeds, and there is data of a stopped node in {}. To continue as that node, set node_id to its \
             name, which its directory must have too",
            found.join(" and ")
        )
    })
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}
