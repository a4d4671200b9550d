//! KVS mode: translates a KVS configuration file into node and replication settings.

mod add_user;
mod directory;
mod existing_data;
pub mod users_file;

use std::ffi::OsString;
use std::fs;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use bytes::Bytes;
use conure_base::config::kvs::environment::{self, Environment};
use conure_base::config::kvs::{FILE, KvsConfig};
use conure_base::threads;
use conure_node::actors::replica::transport::ReplicaTransport;
use conure_storage::text;
use conuredb::client::progress::Progress;
use conuredb::os::process;
use futures_util::future::BoxFuture;

use self::users_file::UsersFile;
use crate::eventual::EventualSettings;
use crate::listen::open_tls;
use crate::serve;

const NEEDS_NODE_CREDENTIALS: &str = "with users_file, nodes must authenticate each other; set the same \
    CONURE_CLUSTER_SECRET_FILE on all, or CONURE_TLS_DIR and CONURE_CLIENT_CERT_AUTH=true";

/// The binary name that implies the subcommand.
const NAME: &str = "kvs";

/// The log filter for the level `info`. It hides the fact that the node is internally a single-node Raft cluster.
const INFO_FILTER: &str = "info,conuredb::actors::raft=warn,conuredb::actors::raft::replay=info,conuredb::actors::node=warn,conuredb::actors::node::open=info";

/// Run an eventually consistent node compatible with KVS, another key-value store: same configuration file and API
///
/// Every node accepts writes, even when it is isolated, and replicates them to the others. A missing configuration file
/// is created with the defaults and the variables that protect the node. Settings that the file does not cover are set with environment variables, such as
/// CONURE_STORAGE__CACHE_BYTES. If the binary is named kvs, for example through a symbolic link, this subcommand is
/// implied.
#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true, disable_help_subcommand = true)]
pub struct Args {
    /// Configuration file
    #[arg(value_name = "FILE", default_value = FILE)]
    file: String,

    /// Check the file, the variables and the users file, print the effective settings, and exit
    #[arg(long)]
    check_config: bool,

    /// Give other machines full access on every port while there are no users; another bind_address does so for its own
    #[arg(long)]
    open: bool,

    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(clap::Subcommand)]
enum Command {
    AddUser(add_user::Args),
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
    let result = match &args.command {
        Some(Command::AddUser(args)) => add_user::run(args).map(|()| ExitCode::SUCCESS),
        None => run_node(args),
    };
    result.unwrap_or_else(|reason| {
        eprintln!("{NAME}: {reason}");
        ExitCode::from(2)
    })
}

fn run_node(args: &Args) -> Result<ExitCode, String> {
    // Lets `pkill kvs` find the process whatever the binary is named.
    threads::name(c"kvs");
    let (path, hostname) = (&args.file, process::hostname());
    let environment = Environment::of_process().map_err(|errors| errors.to_string())?;
    let text = read(args)?;
    let parse = |default_name: &str| {
        let parsed = KvsConfig::parse(path, text.as_deref().unwrap_or_default(), default_name);
        parsed.map_err(|errors| errors.to_string())
    };
    let (mut file, warnings) =
        directory::locate(&hostname, &environment, |name| Ok(parse(name)?.0))?;
    let loaded = environment.load_with_text(&file, path, text.as_deref().unwrap_or_default());
    let mut config = loaded.map_err(|errors| errors.to_string())?;
    config.open |= args.open;
    config.warnings.extend(warnings);
    file.seed_nodes = environment.seed_nodes.clone().unwrap_or(file.seed_nodes);
    existing_data::check(&file, Path::new(path))?;
    let users_path = environment.users_file.clone().or(parse(&hostname)?.1);
    let users =
        users_path.map(|path| UsersFile::load(Path::new(&path), config.has_tls())).transpose()?;
    config.warnings.extend(users.iter().flat_map(UsersFile::warnings));

    let mut settings = EventualSettings { users, ..EventualSettings::from_config(file.clone()) };
    if settings.users.is_some() && config.cluster_secret.is_none() && !config.client_cert_auth {
        if !file.seed_nodes.is_empty() {
            return Err(NEEDS_NODE_CREDENTIALS.into());
        }
        config.warnings.push(format!("this node does not replicate: {NEEDS_NODE_CREDENTIALS}"));
        settings.transport = Some(Arc::new(NoReplication));
    }
    if args.check_config {
        open_tls(&config, true)?;
        let users = settings
            .users
            .map(|it| format!("users_file: {:?}  # users: {}\n", it.path, it.rules.users.len()));
        let yaml = file.to_yaml() + &users.unwrap_or_default() + &environment::describe(&config);
        return Ok(serve::print_checked(&config, &yaml));
    }
    if text.is_none() {
        open_tls(&config, true)?;
        config.warnings.push(create(path, &file, &environment.protective_yaml())?);
    }
    if environment.node_id.as_ref() == Some(&file.node_id) {
        directory::claim_name(&file);
    }
    if config.log_level == "info" {
        config.log_level = INFO_FILTER.into();
    }
    Ok(serve::run_replica(config, settings))
}

/// Returns the text of the configuration file, or `None` if it is to be created.
fn read(Args { file: path, check_config, .. }: &Args) -> Result<Option<String>, String> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound && !check_config => return Ok(None),
        result => result.map_err(|error| format!("cannot read {path}: {error}"))?,
    };
    let text = text::decode(&bytes).map_err(|error| format!("cannot read {path}: {error}"))?;
    Ok(Some(text.into_owned()))
}

/// Writes a missing configuration file, and returns the warning about it.
fn create(path: &str, config: &KvsConfig, protective: &str) -> Result<String, String> {
    // Protective settings may include the cluster secret.
    let (mode, addition) = match protective {
        "" => (0o666, ""),
        _ => (0o600, " and the variables that protect the node"),
    };
    let written = Path::new(path).parent().map_or(Ok(()), fs::create_dir_all);
    let written = written.and_then(|()| {
        // The protective settings come first, so that a partly written file does not look like that of an open node.
        let mut file =
            fs::File::options().write(true).create(true).truncate(true).mode(mode).open(path)?;
        file.write_all(format!("{protective}{}", config.to_yaml()).as_bytes())?;
        file.sync_all()
    });
    written.map_err(|error| format!("cannot create {path}: {error}"))?;
    let path = std::path::absolute(path).unwrap_or(path.into());
    Ok(format!(
        "the configuration file {} did not exist, and was created with the defaults{addition}",
        path.display()
    ))
}

/// The transport of a node that has users, but cannot tell its peers from other hosts.
struct NoReplication;

impl ReplicaTransport for NoReplication {
    fn exchange(
        &self,
        _: &str,
        _: Option<std::net::SocketAddr>,
        _: Bytes,
        _: Progress,
    ) -> BoxFuture<'static, Result<Bytes, String>> {
        Box::pin(async { Err(NEEDS_NODE_CREDENTIALS.into()) })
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
