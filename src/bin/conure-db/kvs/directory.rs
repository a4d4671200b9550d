//! Finds the directory of a KVS node, so that a changed host name or a variable does not make it start empty.

use std::fs;
use std::path::{Path, PathBuf};

use conure_base::config::kvs::KvsConfig;
use conure_base::config::kvs::environment::Environment;
use conure_storage::storage::disk::FileDisk;

use crate::directory_checks;
use crate::from_etcd::holds_node;

/// Applies `CONURE_DATA_DIR` and `CONURE_NODE_ID`, unless the node already exists where it would be without one or both of
/// them. Releases before 0.6 ignored them. Returns the configuration and warnings about it.
pub fn locate(
    hostname: &str,
    environment: &Environment,
    configure: impl Fn(&str) -> Result<KvsConfig, String>,
) -> Result<(KvsConfig, Vec<String>), String> {
    let with_overrides = |data_dir: &Option<String>, node_id: &Option<String>| {
        choose_name(hostname, |default_name| {
            let file = configure(default_name)?;
            let data_dir = data_dir.clone().unwrap_or(file.data_dir);
            Ok(KvsConfig { data_dir, node_id: node_id.clone().unwrap_or(file.node_id), ..file })
        })
    };
    let Environment { data_dir, node_id, .. } = environment;
    let (wanted, mut warnings) = with_overrides(data_dir, node_id)?;
    let to = wanted.node_dir();
    for (data_dir, node_id) in [(&None, &None), (data_dir, &None), (&None, node_id)] {
        let (existing, _) = with_overrides(data_dir, node_id)?;
        let from = existing.node_dir();
        let is_other_node = environment.node_id.is_some()
            && existing.node_id != wanted.node_id
            && name_marker(&existing).exists();
        if is_other_node
            || !holds_node(&from)
            || fs::canonicalize(&from).ok() == fs::canonicalize(&to).ok()
        {
            continue;
        }
        if holds_node(&to) {
            warnings.push(format!(
                "using the data in {}, and not the node in {}",
                to.display(),
                from.display()
            ));
            break;
        }
        let warnings = explain(&existing, &wanted);
        return Ok((existing, warnings));
    }
    Ok((wanted, warnings))
}

/// Records that `CONURE_NODE_ID` names this node, so that a process with another name does not take it for its own.
pub fn claim_name(config: &KvsConfig) {
    // If the directory is unusable, the start fails next and says why.
    let _ = fs::create_dir_all(&config.data_dir).and_then(|()| fs::write(name_marker(config), ""));
}

/// Returns the path of the record, which no node can have as its name.
fn name_marker(config: &KvsConfig) -> PathBuf {
    Path::new(&config.data_dir).join(format!(".named@{}", config.node_id))
}

fn explain(existing: &KvsConfig, wanted: &KvsConfig) -> Vec<String> {
    let (name, directory) = (&existing.node_id, existing.node_dir().display().to_string());
    let mut warnings = Vec::new();
    if existing.data_dir != wanted.data_dir {
        warnings.push(format!(
            "CONURE_DATA_DIR is not applied, because this node already has its data in {directory}. Stop the node and \
             move that directory into {}",
            wanted.data_dir
        ));
    }
    if *name != wanted.node_id {
        warnings.push(format!(
            "continuing as {name} and not as {}, because {directory} holds that node. Set CONURE_NODE_ID={name}; or, for \
             a new node, put its name in the configuration file as node_id",
            wanted.node_id
        ));
    }
    warnings
}

/// Chooses the default of `node_id`, so that the node still finds its data after the host name has changed.
///
/// The default is the host name. But if `data_dir` has no directory of that name and holds exactly one node, which is
/// not running, the default is that node's name. `configure` builds the configuration for a given default.
fn choose_name(
    hostname: &str,
    configure: impl Fn(&str) -> Result<KvsConfig, String>,
) -> Result<(KvsConfig, Vec<String>), String> {
    let config = configure(hostname)?;
    let (host, data_dir) = (&config.node_id, Path::new(&config.data_dir));
    let names = nodes_in(data_dir);
    if *host != KvsConfig::for_host(hostname).node_id || names.is_empty() || names.contains(host) {
        return Ok((config, Vec::new()));
    }
    if let [name] = &names[..] {
        let renamed = configure(name)?;
        if renamed.node_id == *name && FileDisk::open_read_only(data_dir.join(name)).is_ok() {
            let warning = format!(
                "the host name is {host}, but {} holds the data of node {name}: continuing as \
                 {name}. Set node_id to make the name independent of the host",
                data_dir.display()
            );
            return Ok((renamed, vec![warning]));
        }
    }
    let warning = format!(
        "starting the new, empty node {host}, although {} holds the data of {}. If the host name \
         has changed, set node_id to the previous name and restart",
        data_dir.display(),
        names.join(", ")
    );
    Ok((config, vec![warning]))
}

/// Returns the names of the KVS nodes that have a directory in `data_dir`, in order.
fn nodes_in(data_dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(data_dir).into_iter().flatten().flatten();
    let name_of = |entry: fs::DirEntry| {
        let identity = directory_checks::read_identity(&entry.path())?;
        (identity.is_eventual && entry.file_name() == *identity.name).then_some(identity.name)
    };
    let mut names: Vec<String> = entries.filter_map(name_of).collect();
    names.sort();
    names
}
