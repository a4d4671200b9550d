//! metaStore mode: a drop-in replacement for the key-value store metaStore. Translates its flags into node settings.
//!
//! | flag | setting |
//! |---|---|
//! | `--id N` | `node_id`; `raft_addr` is the Nth URL of `--cluster` |
//! | `--cluster URLS` | `cluster` |
//! | `--port N` | `bare_http_addr`, on every interface |
//! | `--join` | `join` |
//! | `--rocksdb` | none; in a build with RocksDB it selects a different directory |
//!
//! The mode's own defaults (directories, memory, exiting after removal) can be overridden by the environment and by
//! `--set`.

use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::process::ExitCode;

use clap::Args as _;
use conure_base::config::{Cli, Config};
use conure_base::memory::{Demand, MemoryPlan};
use conure_storage::storage::engine::IS_ROCKSDB;
use conuredb::os::flags::with_two_dashes;

use crate::from_etcd::holds_node;
use crate::{foreign_files, serve};

/// The binary name that implies the subcommand.
const NAME: &str = "metaStore";

const HOW_TO_BUILD: &str = r"this binary was built without RocksDB. To build it with RocksDB on Debian, run:
    apt install librocksdb-dev libclang-dev
    ROCKSDB_LIB_DIR=/usr/lib/$(uname -m)-linux-gnu ROCKSDB_INCLUDE_DIR=/usr/include \
        cargo build --release --features rocksdb
Without --rocksdb, the state is stored in ConureDB's own database file";

/// Run a node compatible with metaStore, another key-value store: same flags, directories and `/KEY` API
///
/// The log is stored in ./metaStore-N and the state in ./metaStore-N-snap; with --rocksdb, both are in ./data/N. If the
/// binary is named metaStore, for example through a symbolic link, this subcommand is implied.
#[derive(clap::Args)]
pub struct Args {
    /// ID of this node: the position of its URL in --cluster, starting at 1
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    id: u64,
    /// Comma-separated peer URLs of all nodes, identical on every node
    #[arg(long, value_name = "URLS", default_value = "http://127.0.0.1:9021")]
    cluster: String,
    /// Port of the bare-key API
    #[arg(long, value_name = "N", default_value_t = 9121)]
    port: u16,
    /// Join an existing cluster; never bootstrap a new one
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true")]
    join: bool,
    /// Store the state in RocksDB; requires a binary built with the rocksdb feature
    #[arg(long = "rocksdb", value_name = "BOOL", num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true")]
    in_rocksdb: bool,
    /// Listen address of the full HTTP API, for conuresh and metrics [default: disabled]
    #[arg(long, value_name = "HOST:PORT")]
    http_addr: Option<String>,
    /// Listen address of the bare-key API, instead of --port on all interfaces
    #[arg(long, value_name = "HOST:PORT")]
    bare_http_addr: Option<String>,
    /// Give other machines full access while the store has no users, and admit them as nodes without a cluster secret
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    open: Option<String>,
    /// Print the effective settings and their sources, then exit
    #[arg(long)]
    check_config: bool,
    /// Set any node setting by its key, such as storage.cache_bytes=1GiB; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = conure_base::config::cli::key_and_value)]
    set: Vec<(String, String)>,
}

pub fn run(args: &Args) -> ExitCode {
    match settings(args).and_then(|cli| check_other_engine(args, &cli).map(|()| cli)) {
        Ok(cli) => serve::run(&cli, Default::default()),
        Err(reason) => {
            eprintln!("{NAME}: {reason}");
            ExitCode::from(2)
        }
    }
}

/// Returns the process arguments. If the binary is named `metaStore`, the subcommand is implied, and flags may have a
/// single dash as in Go programs.
pub fn arguments(args: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut args = args.into_iter();
    let program = args.next().unwrap_or_else(|| "conure-db".into());
    if !is_metastore(&program) {
        return [program].into_iter().chain(args).collect();
    }
    let known = Args::augment_args(clap::Command::new(NAME));
    let names: Vec<&str> = known.get_arguments().filter_map(|flag| flag.get_long()).collect();
    let normalized = args.map(|word| with_two_dashes(word, &names));
    [program, "metastore".into()].into_iter().chain(normalized).collect()
}

/// Leaves the implied subcommand out of the usage line if the program is called metaStore.
pub fn with_usage(command: clap::Command, arguments: &[OsString]) -> clap::Command {
    if !arguments.first().is_some_and(|program| is_metastore(program)) {
        return command;
    }
    command.mut_subcommand("metastore", |mode| mode.override_usage(format!("{NAME} [OPTIONS]")))
}

fn is_metastore(program: &OsStr) -> bool {
    Path::new(program).file_name().is_some_and(|name| name == NAME)
}

fn settings(args: &Args) -> Result<Cli, String> {
    if args.in_rocksdb && !IS_ROCKSDB {
        return Err(HOW_TO_BUILD.into());
    }
    let urls = args.cluster.split(',').map(str::trim).filter(|url| !url.is_empty());
    let cluster: Vec<&str> =
        urls.map(|url| url.trim_prefix("http://").trim_end_matches('/')).collect();
    let index = usize::try_from(args.id).unwrap_or(usize::MAX) - 1;
    let own_raft_addr = cluster.get(index).ok_or_else(|| {
        let count = cluster.len();
        format!(
            "--id {} is out of range: it selects a URL of --cluster, which has {count}",
            args.id
        )
    })?;
    let bare_addr = args.bare_http_addr.clone().unwrap_or_else(|| format!(":{}", args.port));
    let mut mode_defaults = vec![
        ("storage.cache_bytes", cache_bytes(&args.set).to_string()),
        ("exit_when_removed", "true".into()),
        ("etcd_addr", "none".into()),
        // `--port` does not say that the node should do without TLS on it.
        ("plain_http", args.bare_http_addr.is_some().to_string()),
    ];
    mode_defaults.push(("data_dir", data_dir(args.id, args.in_rocksdb)));
    if !args.in_rocksdb {
        mode_defaults.push(("storage.log_dir", format!("./{NAME}-{}", args.id)));
    }
    Ok(Cli {
        check_config: args.check_config,
        node_id: Some(args.id.to_string()),
        raft_addr: Some((*own_raft_addr).to_owned()),
        http_addr: Some(args.http_addr.clone().unwrap_or_else(|| bare_addr.clone())),
        bare_http_addr: Some(bare_addr),
        cluster: Some(cluster.join(",")),
        join: args.join.then(|| "true".into()),
        open: args.open.clone(),
        set: args.set.clone(),
        defaults: mode_defaults.into_iter().map(|(key, text)| (key.into(), text)).collect(),
        ..Cli::default()
    })
}

/// Returns the directory in which the metaStore project keeps the store of a node.
fn data_dir(id: u64, in_rocksdb: bool) -> String {
    if in_rocksdb { format!("./data/{id}") } else { format!("./{NAME}-{id}-snap") }
}

/// Refuses to create a node beside the data that it has with the other setting of `--rocksdb`.
fn check_other_engine(args: &Args, cli: &Cli) -> Result<(), String> {
    let (own, other) = (data_dir(args.id, args.in_rocksdb), data_dir(args.id, !args.in_rocksdb));
    // The start reports invalid settings.
    let has_default_dir = || Config::load(cli).is_ok_and(|it| it.data_dir == Path::new(&own));
    if holds_node(Path::new(&own)) || !Path::new(&other).exists() || !has_default_dir() {
        return Ok(());
    }
    foreign_files::reject(Path::new(&other)).map_err(|error| error.to_string())?;
    if holds_node(Path::new(&other)) {
        let flag = if args.in_rocksdb { "without" } else { "with" };
        return Err(format!(
            "refusing to start empty: {other} holds the data of this node; start it {flag} --rocksdb, or move that directory away"
        ));
    }
    Ok(())
}

/// Returns the cache size: up to half of the memory, so that the whole state is likely to fit. Unused cache takes no memory.
fn cache_bytes(set: &[(String, String)]) -> usize {
    // Only these settings are read here. The node reports them if they are invalid.
    let keys = ["memory_bytes", "memory_request_bytes"];
    let set = set.iter().filter(|(key, _)| keys.contains(&key.as_str())).cloned().collect();
    let names = keys.map(|key| format!("CONURE_{}", key.to_uppercase()));
    let variables =
        names.into_iter().filter_map(|name| Some((name.clone(), std::env::var(name).ok()?)));
    let config = Config::from_layers(None, variables, &Cli { set, ..Cli::default() });
    let total_bytes = crate::capacity::memory_plan(&config.unwrap_or_default()).total_bytes();
    let mut demand = Demand::default();
    demand.max_cache_bytes = Some(total_bytes / 2);
    MemoryPlan::new(Some(total_bytes), demand).cache_bytes()
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Program {
        #[command(flatten)]
        args: Args,
    }

    fn cli(line: &str) -> Result<Cli, String> {
        let words = std::iter::once("metaStore").chain(line.split_whitespace());
        settings(&Program::try_parse_from(words).map_err(|error| error.to_string())?.args)
    }

    #[test]
    fn id_selects_url_from_cluster() {
        let list = "--cluster http://127.0.0.1:12379,http://127.0.0.1:22379/, --port 22380";
        let cli = cli(&format!("--id 2 {list}")).unwrap();
        assert_eq!(cli.raft_addr.as_deref(), Some("127.0.0.1:22379"));
        assert_eq!(cli.cluster.as_deref(), Some("127.0.0.1:12379,127.0.0.1:22379"));
        assert_eq!((cli.http_addr, cli.join), (cli.bare_http_addr, None));
    }

    #[test]
    fn default_cache_follows_the_configured_memory() {
        let defaults = cli("--id 1 --set memory_bytes=256MiB").unwrap().defaults;
        assert!(defaults.contains(&("storage.cache_bytes".into(), (27 << 20).to_string())));
    }

    #[test]
    fn id_without_url_is_refused() {
        assert!(cli("--id 2").is_err_and(|why| why.contains("which has 1")));
        assert!(cli("--id 0").is_err());
    }

    #[test]
    fn build_without_rocksdb_prints_build_instructions() {
        let cli = cli("--id 1 --rocksdb");
        assert_eq!(cli.is_ok(), IS_ROCKSDB);
        match cli {
            Ok(cli) => assert!(cli.defaults.contains(&("data_dir".into(), "./data/1".into()))),
            Err(why) => assert!(why.contains("--features rocksdb"), "{why}"),
        }
    }

    #[test]
    fn binary_name_implies_subcommand() {
        let words = |line: &str| arguments(line.split(' ').map(OsString::from)).join(" ".as_ref());
        assert_eq!(
            words("./metaStore -id 1 --port=2 -join"),
            "./metaStore metastore --id 1 --port=2 --join"
        );
        assert_eq!(words("/bin/conure-db check"), "/bin/conure-db check");
    }
}
