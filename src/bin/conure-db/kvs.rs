//! KVS mode: translates a KVS configuration file into node and replication settings.

use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::process::ExitCode;

use conuredb::config::Cli;
use conuredb::config::kvs::{FILE, KvsConfig};
use conuredb::os::process;
use conuredb::storage::disk::FileDisk;
use conuredb::text;
use conuredb::threads;

use crate::eventual::EventualSettings;
use crate::{directory_checks, serve};

/// The binary name that implies the subcommand.
const NAME: &str = "kvs";

/// The log filter for the level `info`. It hides the fact that the node is internally a single-node Raft cluster.
const INFO_FILTER: &str = "info,conuredb::actors::raft=warn,conuredb::actors::raft::replay=info,conuredb::actors::node=warn,conuredb::actors::node::open=info";

/// Run an eventually consistent node compatible with KVS, another key-value store: same configuration file and API
///
/// Every node accepts writes, even when it is isolated, and replicates them to the others. A missing configuration file
/// is created with the defaults. Settings that the file does not cover are set with environment variables, such as
/// CONURE_STORAGE__CACHE_BYTES. If the binary is named kvs, for example through a symbolic link, this subcommand is
/// implied.
#[derive(clap::Args)]
pub struct Args {
    /// Configuration file
    #[arg(value_name = "FILE", default_value = FILE)]
    file: String,
}

/// Returns the process arguments, with the subcommand inserted if the binary is named `kvs`.
pub fn insert_subcommand(args: Vec<OsString>) -> Vec<OsString> {
    let is_kvs = args.first().and_then(|it| Path::new(it).file_name()).is_some_and(|it| it == NAME);
    if !is_kvs {
        return args;
    }
    let is_version = args.get(1).is_some_and(|it| it == "--version" || it == "-V");
    // Replace the binary name, since the usage text begins with it.
    let command = ["conure-db"].into_iter().chain((!is_version).then_some(NAME));
    command.map(OsString::from).chain(args.into_iter().skip(1)).collect()
}

pub fn run(args: &Args) -> ExitCode {
    // Lets `pkill kvs` find the process whatever the binary is named.
    threads::name(c"kvs");
    match read(&args.file) {
        Ok((config, warnings)) => {
            let settings = settings(&config);
            serve::run_with_mode(
                &settings,
                Some(EventualSettings { warnings, ..EventualSettings::from_config(config) }),
            )
        }
        Err(reason) => {
            eprintln!("{NAME}: {reason}");
            ExitCode::from(2)
        }
    }
}

/// Reads the configuration file, or creates it. Returns the configuration and warnings about it.
fn read(path: &str) -> Result<(KvsConfig, Vec<String>), String> {
    let hostname = process::hostname();
    let bytes = match fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            let (defaults, warnings) =
                choose_name(&hostname, |name| Ok(KvsConfig::for_host(name)))?;
            let written = Path::new(path).parent().map_or(Ok(()), fs::create_dir_all);
            let written = written.and_then(|()| fs::write(path, defaults.to_yaml()));
            written.map_err(|error| format!("cannot create {path}: {error}"))?;
            return Ok((defaults, warnings));
        }
        Err(error) => return Err(format!("cannot read {path}: {error}")),
    };
    let text =
        text::decode_saved(&bytes).map_err(|error| format!("cannot read {path}: {error}"))?;
    choose_name(&hostname, |name| {
        KvsConfig::parse(path, &text, name).map_err(|errors| errors.to_string())
    })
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

fn settings(config: &KvsConfig) -> Cli {
    let directory = Path::new(&config.data_dir).join(&config.node_id);
    let mode_defaults = [
        ("log_format", "json"),
        // This port is never opened, but it must differ from the HTTP port.
        ("raft_addr", if config.port == 7001 { "127.0.0.1:7002" } else { "127.0.0.1:7001" }),
        ("etcd_addr", "none"),
    ];
    Cli {
        node_id: Some(config.node_id.clone()),
        http_addr: Some(config.address()),
        data_dir: Some(directory.to_string_lossy().into_owned()),
        log_level: Some(match config.log_level.as_str() {
            "info" => INFO_FILTER.into(),
            level => level.to_owned(),
        }),
        defaults: mode_defaults.into_iter().map(|(key, text)| (key.into(), text.into())).collect(),
        ..Cli::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_name_implies_subcommand() {
        let words = |line: &str| {
            insert_subcommand(line.split(' ').map(OsString::from).collect()).join(" ".as_ref())
        };
        assert_eq!(words("./kvs node1.yaml"), "conure-db kvs node1.yaml");
        assert_eq!(words("./kvs"), "conure-db kvs");
        assert_eq!(words("./kvs --version"), "conure-db --version");
        assert_eq!(words("/bin/conure-db kvs a"), "/bin/conure-db kvs a");
    }
}
