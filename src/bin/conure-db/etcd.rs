//! etcd mode: a node that is configured like etcd, and opens only the ports that etcd would.
//!
//! ```text
//! flags       the table of etcd's flags, and how each is treated
//! values      reads the command line, the environment and the configuration file
//! topology    the URLs of this member and of its initial cluster
//! settings    translates the remaining flags into a node's settings
//! security    certificates and TLS options
//! ports       binds the listen URLs
//! compaction  automatic compaction by revision
//! service     the destination of the log, and readiness for systemd
//! ```
//!
//! Everything is validated, and every port is bound, before the data directory is opened.

mod compaction;
mod flags;
mod ports;
mod security;
mod service;
mod settings;
mod topology;
mod values;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use conuredb::actors::node::Protection;
use conuredb::config::Config;
use conuredb::etcd::{Policy, VERSION};
use conuredb::logs::LogSwitch;
use conuredb::os::tls::Tls;

use self::security::Certificates;
use self::topology::Topology;
use self::values::Values;
use crate::running::{NodeSetup, RunningNode};
use crate::serve::{self, Directories};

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

/// Returns the process arguments, with the subcommand inserted if the binary is named `etcd`.
pub fn insert_subcommand(mut args: Vec<OsString>) -> Vec<OsString> {
    if args.first().and_then(|it| Path::new(it).file_name()).is_some_and(|it| it == NAME) {
        args.insert(1, NAME.into());
    }
    args
}

pub fn run(args: &Args) -> ExitCode {
    let has = |name| args.words.iter().any(|word| values::flag_name(word) == Some(name));
    if has("help") || has("h") {
        return service::print(&flags::help());
    }
    if has("version") {
        let own = env!("CARGO_PKG_VERSION");
        return service::print(&format!("etcd Version: {VERSION}\nConureDB Version: {own}\n"));
    }
    match Member::configure(&args.words) {
        Ok((config, member)) => serve::run_with_logger(config, async |config, log, protection| {
            member.serve(config, log, protection).await
        }),
        Err(reason) => {
            eprintln!("{NAME}: {reason}");
            ExitCode::from(2)
        }
    }
}

/// The part of the configuration that a node's settings cannot express.
struct Member {
    directories: Directories,
    topology: Topology,
    certificates: Certificates,
    policy: Policy,
    kept_revisions: Option<u64>,
    ineffective_flags: Vec<String>,
}

impl Member {
    fn configure(words: &[String]) -> Result<(Config, Member), String> {
        let lossy = |text: OsString| text.to_string_lossy().into_owned();
        let environment = std::env::vars_os().map(|(name, value)| (lossy(name), lossy(value)));
        let values = Values::read(words, environment)?;
        let mut config = settings::config(&values)?;
        let directories = Directories::check(&config, false)?;
        let topology = Topology::read(&values, &config)?;
        topology.apply(&mut config);
        let member = Member {
            certificates: Certificates::load(&values, &topology, &mut config.warnings)?,
            policy: settings::policy(&values, &config)?,
            kept_revisions: settings::kept_revisions(&values)?,
            ineffective_flags: values.ineffective(),
            directories,
            topology,
        };
        service::redirect_log(&values, &mut config.warnings)?;
        Ok((config, member))
    }

    async fn serve(
        self,
        config: Config,
        log: LogSwitch,
        protection: Protection,
    ) -> Result<(), String> {
        if !self.ineffective_flags.is_empty() {
            log::info!(
                "these flags have no effect in ConureDB: {}",
                self.ineffective_flags.join(", ")
            );
        }
        let setup = NodeSetup {
            listeners: ports::for_clients(&self.topology, &self.certificates, self.policy)?,
            network: ports::for_peers(&self.topology, &self.certificates).await?,
            disk: self.directories.open()?,
            log,
            protection,
            tls: None,
            eventual: None,
            companion_disk: None,
            on_fatal: Arc::new(serve::exit_after_fatal_error),
        };
        let hangup = serve::catch_hangup()?;
        let running = RunningNode::start(&config, setup).await?;
        self.topology.remember_peer_url(&config);
        let Certificates { client, peer } = self.certificates;
        let certificates = client.into_iter().chain(peer).collect();
        actix::spawn(Tls::follow_all(certificates, running.metrics.clone()));
        if let Some(kept) = self.kept_revisions {
            actix::spawn(compaction::run(running.node.gateway(), kept));
        }
        actix::spawn(service::announce_readiness(running.node.gateway()));
        serve::serve_until_shutdown(running, &config, hangup).await
    }
}
