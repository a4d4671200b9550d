//! etcd mode: a node that is configured like etcd, and opens only the ports that etcd would.
//!
//! ```text
//! flags       the table of etcd's flags, and how each is treated
//! values      reads the command line, the environment and the configuration file
//! topology    the URLs of this member and of its initial cluster
//! settings    translates the remaining flags into a node's settings
//! security    certificates and TLS options
//! ports       binds the listen URLs
//! tokens      the lifetime of tokens
//! restored    the folder that `etcdutl snapshot restore` creates; `wal` reads its log, and `stamp` recognizes it
//! recovery    imports that folder, or forces a new cluster
//! data_dir    replaces the node in a data directory; `files` makes each step durable
//! dry_run     rehearses a migration
//! liveness    the health check of the container image
//! compaction  automatic compaction by revision
//! service     the destination of the log, and readiness for systemd
//! ```
//!
//! Everything is validated, and every port is bound, before the data directory is opened.

mod compaction;
mod data_dir;
mod dry_run;
mod files;
mod flags;
mod force_flag;
mod liveness;
mod ports;
mod recovery;
mod restored;
mod security;
mod service;
mod settings;
mod stamp;
mod tokens;
mod topology;
mod values;
pub mod wal;

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use conure_base::config::Config;
use conure_base::protections::{ProtectionKind, Protections};
use conure_node::actors::node::{NextStart, Protection, StartCheck};
use conure_node::actors::peer::net::Network;
use conure_storage::storage::identity::Standing;
use conuredb::etcd::{Policy, VERSION};
use conuredb::logs::LogSwitch;
use conuredb::os::tls::Tls;
use tokio::sync::watch;

use self::data_dir::DataDir;
use self::recovery::Recovery;
use self::restored::Restored;
use self::security::Certificates;
use self::stamp::Stamp;
use self::topology::Topology;
use self::values::Values;
use crate::listen::Listeners;
use crate::options::{peer_secret, protections};
use crate::preparation::answering_probes;
use crate::running::{NodeSetup, RunningNode};
use crate::serve::{self, Directories};
use crate::start_check::{self, Settings};

/// The binary name that implies the subcommand.
const NAME: &str = "etcd";

/// Run a node in place of etcd: same flags, ETCD_* variables and configuration file
///
/// `conure-db etcd --help` lists the flags. If the binary is named etcd, for example through a symbolic link, this
/// subcommand is implied.
#[derive(clap::Args)]
#[command(disable_help_flag = true)]
pub struct Args {
    /// Flags of etcd
    #[arg(value_name = "FLAG", trailing_var_arg = true, allow_hyphen_values = true)]
    words: Vec<String>,
}

/// Returns the process arguments, with the subcommand inserted if the binary is named `etcd`. A path to `etcd` stands for
/// the subcommand too: the image's entry point receives that from a container's `command`.
pub fn insert_subcommand(mut args: Vec<OsString>) -> Vec<OsString> {
    let is_etcd = |arg: &OsString| Path::new(arg).file_name().is_some_and(|it| it == NAME);
    match &mut args[..] {
        [program, ..] if is_etcd(program) => args.insert(1, NAME.into()),
        [_, command, ..] if is_etcd(command) => *command = NAME.into(),
        _ => {}
    }
    args
}

pub fn run(args: &Args) -> ExitCode {
    let has = |name| args.words.iter().any(|word| values::flag_name(word) == Some(name));
    if has("help") {
        return service::print(&flags::help());
    }
    if has("h") {
        return service::print(flags::SHORT_HELP);
    }
    if has("probe") {
        return liveness::probe();
    }
    if has("version") {
        let own = env!("CARGO_PKG_VERSION");
        return service::print(&format!("etcd Version: {VERSION}\nConureDB Version: {own}\n"));
    }
    let values = match read_values(&args.words) {
        Ok(values) if has("dry-run") => {
            let snapshot = values.text("dry-run").unwrap_or_default().into();
            return dry_run::run(values, snapshot);
        }
        values => values,
    };
    let configured = values.and_then(|values| {
        let (mut config, member) = Member::configure(&values)?;
        service::redirect_log(&values, &mut config.warnings)?;
        Ok((config, member))
    });
    match configured {
        Ok((config, member)) => serve::run_with_logger(config, async |config, log, protection| {
            let (words, file) = (args.words.clone(), member.config_file.as_deref());
            let check = start_check::new(
                member.settings(config.clone()),
                file,
                &protection.keys,
                move || next_start(&words),
            );
            member.serve(config, log, protection, check).await
        }),
        Err(reason) => {
            eprintln!("{NAME}: {reason}");
            ExitCode::from(2)
        }
    }
}

fn read_values(words: &[String]) -> Result<Values, String> {
    let lossy = |text: OsString| text.to_string_lossy().into_owned();
    Values::read(words, std::env::vars_os().map(|(name, value)| (lossy(name), lossy(value))))
}

fn next_start(words: &[String]) -> Result<(Settings, NextStart), String> {
    let values = read_values(words)?;
    let (config, member) = Member::configure(&values)?;
    service::check_log_output(&values)?;
    let (secret, protections) = (peer_secret(&config), member.protections(&config));
    let settings = member.settings(config);
    let was_forced = || force_flag::was_given(&member.directory).map_err(|error| error.to_string());
    let drops_other_members = member.forces_new_cluster && was_forced()? != Some(true);
    let Certificates { peer, is_mixed, .. } = member.certificates;
    let mut next = NextStart::new(secret, serve::peer_network(peer.as_ref(), is_mixed));
    (next.drops_other_members, next.protections) = (drops_other_members, protections);
    Ok((settings, next))
}

/// The part of the configuration that a node's settings cannot express.
struct Member {
    directory: DataDir,
    /// The snapshot that is yet to be imported.
    restored: Option<Restored>,
    forces_new_cluster: bool,
    topology: Topology,
    certificates: Certificates,
    policy: Policy,
    kept_revisions: Option<u64>,
    ineffective_flags: Vec<String>,
    config_file: Option<PathBuf>,
}

impl Member {
    fn configure(values: &Values) -> Result<(Config, Member), String> {
        let mut config = settings::config(values)?;
        let policy = settings::policy(values, &mut config)?;
        let (directory, is_forced) = (DataDir::of(&config), values.is_on("force-new-cluster"));
        let mut restored = Restored::find(&directory, &config.node_id)?;
        let identity = directory.identity();
        // A store that was imported has the members. Only a node that started empty needs the list again.
        let has_members = identity
            .as_ref()
            .is_some_and(|it| !matches!(it.standing, Standing::Invited | Standing::Resetting));
        match &mut restored {
            None => drop(Directories::check(&config, false)?),
            // A single member takes its name from the flags: `etcdutl` is often run without one.
            Some(restored) if is_forced || has_members || restored.members.len() == 1 => {
                restored.keep_only(&config.node_id)
            }
            Some(_) => {}
        }
        let has_cluster = identity.as_ref().is_some_and(|it| it.cluster_id.is_some());
        let topology = Topology::read(values, &config, has_cluster, restored.as_ref())?;
        let may_found = topology.is_new && !has_cluster && restored.is_none();
        if let Some(variable) = &values.empty_password_variable
            && may_found
            && !config.has_root_password()
        {
            return Err(format!(
                "{variable} is empty, so a new cluster would be open to everyone; give a password, remove the variable, or set \
                 ALLOW_NONE_AUTHENTICATION=yes"
            ));
        }
        let known_name =
            identity.map(|it| it.name).or(restored.as_ref().map(|it| it.own().name.clone()));
        config.node_id = known_name.unwrap_or(config.node_id);
        if is_forced {
            config.warnings.push("--force-new-cluster acts only at the first start that has it; remove it afterwards".into());
        }
        let member = Member {
            kept_revisions: settings::kept_revisions(values)?,
            certificates: Certificates::load(values, &topology, &mut config)?,
            config_file: values.config_file.clone(),
            ineffective_flags: values.ineffective(),
            restored: restored.filter(|_| !directory.holds_node()),
            forces_new_cluster: is_forced,
            policy,
            directory,
            topology,
        };
        member.topology.apply(&mut config);
        Ok((config, member))
    }

    fn protections(&self, config: &Config) -> Protections {
        let mut protections = protections(config);
        if self.certificates.requires_client_certificate {
            protections.present.insert(ProtectionKind::ClientCertAuth);
        }
        protections
    }

    fn settings(&self, config: Config) -> Settings {
        Settings { config, listeners: ports::listen_addresses(&self.topology) }
    }

    async fn serve(
        mut self,
        mut config: Config,
        log: LogSwitch,
        protection: Protection,
        start_check: Option<StartCheck>,
    ) -> Result<(), String> {
        if !self.ineffective_flags.is_empty() {
            log::info!(
                "these flags have no effect in ConureDB: {}",
                self.ineffective_flags.join(", ")
            );
        }
        let listeners =
            ports::for_clients(&mut self.topology, &self.certificates, self.policy.clone())?;
        let network = ports::for_peers(&mut self.topology, &self.certificates).await?;
        // Any port 0 is resolved now.
        self.topology.apply(&mut config);
        let hangup = serve::catch_hangup()?;
        actix::spawn(liveness::serve());
        self.recover(&config, &protection, &listeners, network.clone())
            .await
            .map_err(|error| error.to_string())?;
        let setup = NodeSetup {
            protections: self.protections(&config),
            listeners,
            network,
            disk: Directories::check(&config, false)?.open()?,
            log,
            protection,
            start_check,
            listed_name: Some(self.policy.member_name.unwrap_or_default()),
            tls: None,
            eventual: None,
            companion_disk: None,
            on_fatal: Arc::new(serve::exit_after_fatal_error),
        };
        force_flag::record(&self.directory, self.forces_new_cluster)?;
        let running = RunningNode::start(&config, setup).await?;
        if let Some(address) = self.topology.http_listener.as_ref().filter(|_| config.console) {
            log::info!("{} serves the web console on {address}, at /ui/", config.node_id);
        }
        self.topology.remember_peer_url(&config);

        let Certificates { client, peer, .. } = self.certificates;
        let certificates = client.into_iter().chain(peer).collect();
        actix::spawn(Tls::follow(certificates, running.metrics.clone()));
        if let Some(kept) = self.kept_revisions {
            actix::spawn(compaction::run(running.node.gateway(), kept));
        }
        actix::spawn(service::announce_readiness(running.node.gateway()));
        serve::serve_until_shutdown(running, &config, hangup, std::future::pending()).await
    }

    /// Imports a restored snapshot or forces a new cluster, and answers probes meanwhile.
    async fn recover(
        &mut self,
        config: &Config,
        protection: &Protection,
        listeners: &Listeners,
        network: Arc<dyn Network>,
    ) -> io::Result<()> {
        self.directory.lock().and_then(|_lock| self.directory.settle())?;
        Stamp::prune(&self.directory)?;
        let (progress, reason) = watch::channel("reading the data directory".to_owned());
        let recovery =
            Recovery { directory: self.directory.clone(), keys: protection.keys.clone(), progress };
        let context = |action: &str, error| {
            io::Error::other(format!("{action} in {}: {error}", config.data_dir.display()))
        };
        if let Some(mut restored) = self.restored.take() {
            if let [only] = &mut restored.members[..] {
                only.url = self.topology.peer_url.clone();
            }
            let work = recovery.restore(restored, config, network);
            answering_probes(&listeners.for_probes()?, reason, work)
                .await?
                .map_err(|error| context("cannot start on the restored snapshot", error))?;
        } else if self.forces_new_cluster
            && self.directory.identity().is_some_and(|it| it.cluster_id.is_some())
        {
            let work = tokio::task::spawn_blocking(|| recovery.force_new_cluster());
            answering_probes(&listeners.for_probes()?, reason, work)
                .await??
                .map_err(|error| context("--force-new-cluster failed", error))?;
        }
        Ok(())
    }
}
