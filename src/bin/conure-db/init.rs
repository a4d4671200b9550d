//! `conure-db init`: writes the settings of a cluster that has TLS, a secret and an admin from its first start.
//!
//! ```text
//! cluster/one.yml, two.yml, …    all that one machine needs, with its certificate and secrets
//!        /operator/              the CA (see `cert`), and the profile of `conuresh` (see `os::profile`)
//!                 /password      the password of root
//!                 /encryption.key
//!                 /settings.yml  the settings that all machines share, for those that are added
//!                 /ports.json    likewise
//! ```
//!
//! It contacts no node. All settings are checked before the first file is written.

mod machine;
mod renewal;
mod settings_text;

use std::fs::{self, DirBuilder, File};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use conure_base::config::cli::key_and_value;
use conure_base::config::{ConfigErrors, HostPort, HttpAddr};
use conure_storage::text;
use conuredb::env::Random;
use conuredb::frontend::hash_password;
use conuredb::os::OsRandom;
use conuredb::os::profile::{ADMIN_NAME, Profile, parse_servers};

use self::machine::{Machine, MachineFile, Ports};
use self::settings_text::SettingsText;
use crate::backup::shell_quote;
use crate::cert::{self, CertError, ReadableBy, io_error, write};
use crate::keys::{KeyError, KeySource};

const SHARED_SETTINGS_FILE: &str = "settings.yml";
const PORTS_FILE: &str = "ports.json";

/// The settings besides `node_id` that cannot be the same on several machines.
const ADVERTISED_ADDRESSES: [&str; 3] =
    ["raft_advertise_addr", "http_advertise_addr", "etcd_advertise_url"];

/// Write the settings of a secure cluster: one file for each machine
///
/// Each file holds the machine's settings, certificate and secrets. Copy it there, and start the node with `--config FILE`.
/// The folder `operator` holds the CA and the login of the admin root; pass it to `conuresh` as `--profile`.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  conure-db init one.example two.example three.example
  conure-db init --add four.example
  conure-db init --renew")]
pub struct Args {
    /// Host names or IP addresses at which the machines reach each other; NAME is the node_id [default: the host's first label]
    #[arg(value_name = "[NAME=]HOST", required_unless_present = "renew")]
    machines: Vec<String>,
    /// Directory for the files
    #[arg(long, value_name = "DIR", default_value = "cluster")]
    dir: PathBuf,
    /// Write the files of machines that join the cluster in --dir
    #[arg(long)]
    add: bool,
    /// Put new certificates into these files, and renew that of root [default: all files in --dir]
    #[arg(long, value_name = "FILE", num_args = 0.., conflicts_with_all = ["machines", "add", "force", "Ports", "settings", "backup_to", "encrypt"])]
    renew: Option<Vec<PathBuf>>,
    /// Overwrite existing files. A new cluster moves the previous operator's folder aside
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    ports: Ports,
    /// Back up continuously to a directory of the machines, or to s3://, gs:// or az://BUCKET/PATH
    #[arg(id = "backup_to", long = "backup-to", value_name = "LOCATION", conflicts_with = "add")]
    backup_to: Option<String>,
    /// Encrypt data files and backups with a new key
    #[arg(long, conflicts_with = "add")]
    encrypt: bool,
    /// Any other setting, such as data_dir=/srv/conuredb; repeatable. With --add, for those machines only
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = key_and_value)]
    settings: Vec<(String, String)>,
}

#[derive(Debug, thiserror::Error)]
enum InitError {
    #[error(transparent)]
    Cert(#[from] CertError),
    #[error(transparent)]
    Settings(#[from] ConfigErrors),
    #[error(
        "{} already exists; use --add for another machine, --renew for new certificates, or --dir for another cluster. --force \
         creates a new cluster, which the existing nodes cannot join", .0.display()
    )]
    ClusterExists(PathBuf),
    #[error("{} has no operator's folder; name the directory that `conure-db init` wrote with --dir", .0.display())]
    NoCluster(PathBuf),
    #[error("{} has no settings files; name those to renew after --renew", .0.display())]
    NothingToRenew(PathBuf),
    #[error("{} has no section `tls`; renew a tls_dir with `conure-db cert node`", .0.display())]
    NoCertificate(PathBuf),
    #[error("two machines have the {what} {value}; give each its own, as NAME=HOST")]
    Duplicate { what: &'static str, value: String },
    #[error(
        "{0} differs between machines, so --set cannot give it; edit each machine's file, and name a node as NAME=HOST"
    )]
    IndividualSetting(String),
    #[error("cannot use {}: {problem}", .path.display())]
    Unusable { path: PathBuf, problem: String },
    #[error(
        "other machines cannot reach a loopback address; give every machine a name or an address that the others reach"
    )]
    PartlyLoopback,
    #[error("the other nodes would not know the port of raft_addr; give it as --raft-port")]
    OtherRaftPort,
    #[error("the cluster has a node at {0} already; use --force if the new one replaces it")]
    AddressInUse(String),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error("cannot hash the password of root: {0}")]
    Hash(String),
}

pub fn run(args: &Args) -> ExitCode {
    let profile = Profile { dir: args.dir.join("operator") };
    let result = match &args.renew {
        Some(files) => renewal::renew(&args.dir, files, &profile),
        None if args.add => add(args, &profile),
        None => create(args, &profile),
    };
    match result {
        Ok(message) => crate::offline::print_result(&message),
        Err(error) => {
            eprintln!("conure-db: {error}");
            ExitCode::from(2)
        }
    }
}

fn create(args: &Args, profile: &Profile) -> Result<String, InitError> {
    let machines = Machine::parse_all(&args.machines)?;
    if profile.dir.exists() && !args.force {
        return Err(InitError::ClusterExists(profile.dir.clone()));
    }
    let (password, key) = (random_hex::<1>(), args.encrypt.then(random_hex::<2>));
    let mut shared = SettingsText::default();
    shared.set("cluster_secret", &random_hex::<2>());
    shared.set(
        "root_password_hash",
        &hash_password(&password, OsRandom.next_u128()).map_err(InitError::Hash)?,
    );
    key.iter().for_each(|key| shared.set("encryption_key", key));
    args.backup_to.iter().for_each(|location| shared.set("backup_to", location));
    args.settings.iter().for_each(|(key, value)| shared.set(key, value));
    let cluster = Vec::from_iter(machines.iter().map(|machine| machine.raft_address(&args.ports)));
    let files = prepare(args, &machines, &args.ports, &cluster, &shared)?;

    create_folder(args, &profile.dir)?;
    cert::create_all(&profile.dir, &[])?;
    cert::issue_for_user(&profile.dir, ADMIN_NAME)?;
    let write_private =
        |name: &str, text: &str| write(&profile.dir.join(name), text, ReadableBy::Owner);
    write_private("password", &format!("{password}\n"))?;
    key.iter().try_for_each(|key| write_private("encryption.key", &format!("{key}\n")))?;
    write_private(SHARED_SETTINGS_FILE, shared.as_str())?;
    write_private(PORTS_FILE, &format!("{:#}\n", serde_json::json!(args.ports)))?;
    let steps = write_machines(files, Vec::new(), profile)?;
    let key_advice = if args.encrypt {
        ", and keep a copy: without encryption.key, no backup can be read"
    } else {
        ""
    };
    Ok(format!(
        "{steps}\n{} holds the CA and the login of the admin root. Keep it private{key_advice}.",
        profile.dir.display()
    ))
}

fn add(args: &Args, profile: &Profile) -> Result<String, InitError> {
    let machines = Machine::parse_all(&args.machines)?;
    let _lock = lock(&args.dir, profile)?;
    let unusable = |path: PathBuf, problem: String| InitError::Unusable { path, problem };
    let ports_file = profile.dir.join(PORTS_FILE);
    let cluster_ports: Ports = serde_json::from_str(&read_text(&ports_file)?)
        .map_err(|error| unusable(ports_file, error.to_string()))?;
    let ports = args.ports.or(&cluster_ports);
    let servers = parse_servers(&read_text(&profile.servers())?);
    if servers.is_empty() {
        return Err(unusable(
            profile.servers(),
            "it is empty; list the URLs of the nodes, one per line".into(),
        ));
    }
    let mut cluster = Vec::new();
    for server in &servers {
        let url = server
            .parse::<HttpAddr>()
            .map_err(|error| unusable(profile.servers(), error.to_string()))?;
        cluster.push(HostPort { host: url.at.host, port: cluster_ports.raft() });
    }
    for address in machines.iter().map(|machine| machine.raft_address(&ports)) {
        if !cluster.contains(&address) {
            cluster.push(address);
        }
    }
    let mut settings = SettingsText::new(&read_text(&profile.dir.join(SHARED_SETTINGS_FILE))?);
    settings.set("join", "true");
    args.settings.iter().for_each(|(key, value)| settings.set(key, value));
    let files = prepare(args, &machines, &ports, &cluster, &settings)?;
    let mut urls = files.iter().map(|file| file.config.http_advertise().to_string());
    if let Some(url) = urls.find(|url| servers.contains(url) && !args.force) {
        return Err(InitError::AddressInUse(url));
    }
    write_machines(files, servers, profile)
}

/// Returns the checked files of new machines, still without certificates.
fn prepare(
    args: &Args,
    machines: &[Machine],
    ports: &Ports,
    cluster: &[HostPort],
    shared: &SettingsText,
) -> Result<Vec<MachineFile>, InitError> {
    let is_individual =
        |key: &str| key == "node_id" || machines.len() > 1 && ADVERTISED_ADDRESSES.contains(&key);
    if let Some((key, _)) = args.settings.iter().find(|(key, _)| is_individual(key)) {
        return Err(InitError::IndividualSetting(key.clone()));
    }
    if cluster.iter().any(HostPort::is_loopback) && !cluster.iter().all(HostPort::is_loopback) {
        return Err(InitError::PartlyLoopback);
    }
    let prepare_one = |machine: &Machine| {
        let path = args.dir.join(format!("{}.yml", machine.name));
        if path.exists() && !args.force {
            return Err(CertError::Exists(path).into());
        }
        let file = MachineFile::new(machine.settings(ports, cluster, shared), path)?;
        if file.config.raft_addr.port != ports.raft() {
            return Err(InitError::OtherRaftPort);
        }
        if file.config.encryption_key.is_some() {
            KeySource::of_node(&file.config).load()?;
        }
        Ok(file)
    };
    machines.iter().map(prepare_one).collect()
}

/// Writes the files, and adds their nodes to `servers`. Returns the operator's next steps.
fn write_machines(
    files: Vec<MachineFile>,
    mut servers: Vec<String>,
    profile: &Profile,
) -> Result<String, InitError> {
    let mut steps =
        "Copy each file to its machine, and start `conure-db --config FILE` there:\n".to_owned();
    for mut file in files {
        let expiry_date = file.certify(profile)?;
        write(&file.path, file.text.as_str(), ReadableBy::Owner)?;
        let url = file.config.http_advertise();
        steps += &format!(
            "  {} to {} (certificate valid until {expiry_date})\n",
            file.path.display(),
            url.at.host
        );
        if !servers.contains(&url.to_string()) {
            servers.push(url.to_string());
        }
    }
    write(&profile.servers(), &(servers.join("\n") + "\n"), ReadableBy::All)?;
    Ok(format!(
        "{steps}Then check the cluster:\n  conuresh --profile {} doctor",
        shell_quote(&profile.dir)
    ))
}

/// Creates the operator's folder. Of two commands that run at once, only one succeeds.
fn create_folder(args: &Args, folder: &Path) -> Result<(), InitError> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&args.dir)
        .map_err(io_error("create", &args.dir))?;
    if args.force && folder.exists() {
        // It may hold the only key to the backups of the previous cluster.
        let mut names = (1..).map(|number| folder.with_extension(format!("{number}.former")));
        let former = names.find(|path| !path.exists()).expect("the numbers do not end");
        fs::rename(folder, &former).map_err(io_error("rename", folder))?;
        eprintln!("conure-db: moved the previous operator's folder to {}", former.display());
    }
    DirBuilder::new().mode(0o700).create(folder).map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => InitError::ClusterExists(folder.to_owned()),
        _ => io_error("create", folder)(error).into(),
    })
}

/// Waits until no other command changes an existing operator's folder.
fn lock(dir: &Path, profile: &Profile) -> Result<File, InitError> {
    if !profile.dir.exists() {
        return Err(InitError::NoCluster(dir.to_owned()));
    }
    let locked = File::open(&profile.dir).and_then(|folder| folder.lock().map(|()| folder));
    Ok(locked.map_err(io_error("lock", &profile.dir))?)
}

fn read_text(path: &Path) -> Result<String, InitError> {
    let bytes = fs::read(path).map_err(io_error("read", path))?;
    let text = text::decode(&bytes).map_err(|error| InitError::Unusable {
        path: path.to_owned(),
        problem: error.to_string(),
    })?;
    Ok(text.into_owned())
}

/// Returns `WORDS` times 128 random bits in hexadecimal.
fn random_hex<const WORDS: usize>() -> String {
    [(); WORDS].map(|()| format!("{:032x}", OsRandom.next_u128())).concat()
}
