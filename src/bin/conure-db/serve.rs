//! The life of a node's process: its settings, logger, directories and signals.

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use actix::System;
use conure_base::config::{Cli, Config, HostPort};
use conure_node::actors::node::{NextStart, Protection, StartCheck};
use conure_node::actors::peer::net::{Network, NoNetwork};
use conure_shell::shell::signals::signal;
use conure_storage::storage::disk::{self, Disk};
use conure_storage::storage::engine::IS_ROCKSDB;
use conuredb::logs::LogSwitch;
use conuredb::os::closed_network::ClosedNetwork;
use conuredb::os::net::{self, TcpNetwork};
use conuredb::os::tls::{Tls, TlsNetwork};
use conuredb::os::{files, heap, log_output};
use tokio::signal::unix::{Signal, SignalKind};

use crate::bound_network::BoundNetwork;
use crate::directory_checks::{check_not_etcd, check_not_other_kind, check_readable};
use crate::eventual::EventualSettings;
use crate::exposure::{self, Mode};
use crate::from_etcd::{holds_node, is_etcd_directory};
use crate::keys::{KeyError, KeySource};
use crate::listen::{listen, open_tls};
use crate::options::{backup_options, machine, peer_secret, protections};
use crate::parent::{self, ParentFlags};
use crate::running::{NodeSetup, RunningNode};
use crate::start_check::{self, Settings};
use crate::{capacity, foreign_files, workers};

/// The subdirectory of a data directory that holds the eventually consistent store.
pub const EVENTUAL_DIR: &str = "eventual";

/// Runs a node with the settings from the flags, the environment and the configuration file.
pub fn run(cli: &Cli, parent: ParentFlags) -> ExitCode {
    if parent.temporary {
        return run_temporary(cli, parent);
    }
    let mut config = match Config::load(cli) {
        Ok(config) => config,
        Err(errors) => {
            eprintln!("conure-db: {errors}");
            return ExitCode::from(2);
        }
    };
    for variable in ["CONURE_ROOT_PASSWORD_FILE", "ETCD_ROOT_PASSWORD", "ETCD_ROOT_PASSWORD_FILE"] {
        let Some(value) = std::env::var_os(variable).filter(|_| !config.has_root_password()) else {
            continue;
        };
        if variable.starts_with("ETCD") && !value.is_empty() {
            eprintln!(
                "conure-db: {variable} applies only to `conure-db etcd`, so it would create no user; set root_password_file, or unset it"
            );
            return ExitCode::from(2);
        }
        config
            .warnings
            .push(format!("{variable} is empty, so it creates no user; set root_password_file"));
    }
    if cli.check_config {
        return print_checked(&config, &config.to_yaml());
    }
    run_with_logger(config, async |config, log, protection| {
        let check = start_check(cli, &config, &protection);
        serve(config, log, protection, check, None, parent).await
    })
}

fn run_temporary(cli: &Cli, parent: ParentFlags) -> ExitCode {
    match parent::temporary_config(cli) {
        Ok((config, _)) if cli.check_config => print_checked(&config, &config.to_yaml()),
        Ok((config, _directory)) => run_with_logger(config, async |config, log, protection| {
            serve(config, log, protection, None, None, parent).await
        }),
        Err(reason) => {
            eprintln!("conure-db: {reason}");
            ExitCode::from(2)
        }
    }
}

/// Runs a node of an eventually consistent store.
pub fn run_replica(config: Config, settings: EventualSettings) -> ExitCode {
    run_with_logger(config, async |config, log, protection| {
        serve(config, log, protection, None, Some(settings), ParentFlags::default()).await
    })
}

/// Completes `--check-config`: checks the keys and the backup location, and prints the warnings and `yaml`.
pub fn print_checked(config: &Config, yaml: &str) -> ExitCode {
    for warning in config.warnings.iter().chain(&capacity::memory_warning(config)) {
        eprintln!("conure-db: warning: {warning}");
    }
    if let Err(code) = load_protection(config) {
        return code;
    }
    crate::offline::print_result(&format!(
        "{yaml}# The memory of {}",
        capacity::memory_plan(config)
    ))
}

/// Installs the logger, adapts the settings to the process's limits, and runs `serve` in an actix system.
pub fn run_with_logger(
    mut config: Config,
    serve: impl AsyncFnOnce(Config, LogSwitch, Protection) -> Result<(), String>,
) -> ExitCode {
    if IS_ROCKSDB && config.quota_bytes > 0 {
        eprintln!(
            "conure-db: a binary built with RocksDB supports no size quota; remove the setting"
        );
        return ExitCode::from(2);
    }
    let protection = match load_protection(&config) {
        Ok(protection) => protection,
        Err(code) => return code,
    };
    let log = match log_output::logger(&config.log_level, config.log_format, &config.node_id) {
        Ok(log) => log,
        Err(error) => {
            eprintln!("conure-db: log_level: {error}");
            return ExitCode::from(2);
        }
    };
    if let Err(error) = log.install() {
        eprintln!("conure-db: {error}");
        return ExitCode::FAILURE;
    }
    for warning in &config.warnings {
        log::warn!("{warning}");
    }
    capacity::fit(&mut config, files::raise());
    let plan = capacity::memory_plan(&config);
    let total_bytes = plan.total_bytes();
    net::fit_into(&plan);
    disk::set_memory_bytes(total_bytes);
    heap::fit_into(total_bytes);
    heap::extend_small_pages(workers::threads_with_small_pages(config.workers, total_bytes));
    let code = match System::new().block_on(serve(config, log, protection)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(reason) => {
            log::error!("{reason}");
            ExitCode::FAILURE
        }
    };
    log_output::flush();
    code
}

/// Loads the keys and prepares the backup location, or prints the error and returns the exit status.
fn load_protection(config: &Config) -> Result<Protection, ExitCode> {
    let keys = KeySource::of_node(config).load().map_err(|error| {
        eprintln!("conure-db: {error}");
        ExitCode::from(if matches!(error, KeyError::Invalid(_)) { 2 } else { 1 })
    })?;
    let backup = backup_options(config, "").map_err(|error| {
        eprintln!("conure-db: {error}");
        ExitCode::from(2)
    })?;
    Ok(Protection { keys, backup })
}

/// The absolute paths of a node's directories. The meaning of a relative one depends on where the node was started.
pub struct Directories {
    data: PathBuf,
    log: Option<PathBuf>,
}

impl Directories {
    /// Checks that the directories hold no other kind of data. Changes nothing.
    pub fn check(config: &Config, is_eventual: bool) -> Result<Directories, String> {
        let absolute = |path: &Path| std::path::absolute(path).unwrap_or(path.to_owned());
        let (data, log) =
            (absolute(&config.data_dir), config.storage.log_dir.as_deref().map(absolute));
        [&data]
            .into_iter()
            .chain(&log)
            .try_for_each(|it| check_readable(it))
            .map_err(|error| error.to_string())?;
        check_not_etcd(&data, log.as_deref(), is_eventual).map_err(|error| error.to_string())?;
        foreign_files::reject(&data).map_err(|error| error.to_string())?;
        check_not_other_kind(&data, is_eventual).map_err(|error| error.to_string())?;
        Ok(Directories { data, log })
    }

    /// etcd mode omits this check, because it keeps etcd's log in its log directory.
    fn check_log_not_foreign(&self) -> io::Result<()> {
        let log = self.log.as_deref().filter(|_| !holds_node(&self.data));
        log.map_or(Ok(()), foreign_files::reject)
    }

    pub fn open(&self) -> Result<Arc<dyn Disk>, String> {
        disk::open_node(&self.data, self.log.as_deref()).map_err(|error| error.to_string())
    }
}

async fn serve(
    mut config: Config,
    log: LogSwitch,
    mut protection: Protection,
    start_check: Option<StartCheck>,
    eventual: Option<EventualSettings>,
    parent: ParentFlags,
) -> Result<(), String> {
    let is_eventual = eventual.is_some();
    if is_eventual {
        protection.backup = backup_options(&config, &config.node_id)?;
    }
    let directories = Directories::check(&config, is_eventual)?;
    directories.check_log_not_foreign().map_err(|error| error.to_string())?;
    if is_etcd_directory(&directories.data) {
        log::warn!(
            "ignoring etcd's files in {}; `conure-db restore --from-etcd` imports them into a new directory",
            directories.data.display()
        );
    }
    let companion = Directories { data: directories.data.join(EVENTUAL_DIR), log: None };
    let tls = open_tls(&config, is_eventual)?;
    let setup = NodeSetup {
        start_check,
        protections: protections(&config),
        listed_name: None,
        disk: directories.open()?,
        listeners: listen(&mut config, tls.as_ref(), is_eventual)?,
        log,
        protection,
        network: if is_eventual {
            Arc::new(NoNetwork)
        } else {
            let network = protected(peer_network(tls.as_ref(), config.tls_mixed), &config);
            resolve_peer_port(network, &mut config.raft_addr).await?
        },
        tls,
        eventual,
        companion_disk: config.eventual.then(|| companion.open()).transpose()?,
        on_fatal: Arc::new(exit_after_fatal_error),
    };
    let addresses = parent::addresses(&config, setup.listeners.etcd.is_some());
    let hangup = catch_hangup()?;
    let running = RunningNode::start(&config, setup).await?;
    // Opening the log has taken more memory than this thread will need again.
    heap::release_freed_memory();
    if let Some(bare) = &config.bare_http_addr {
        log::info!("{} serves the bare-key API on {bare}", config.node_id);
    }
    if !config.serves_only_bare() {
        let (addr, advertised) = (&config.http_addr, config.http_advertise());
        if is_eventual && config.http_advertise_addr.is_none() {
            log::info!("{} serves HTTP on {addr}", config.node_id);
        } else {
            log::info!("{} serves HTTP on {addr}, advertised as {advertised}", config.node_id);
        }
        if let Some(https) = &config.https_addr {
            log::info!("{} serves HTTPS on {https}", config.node_id);
        }
        if config.console {
            log::info!("{} serves the web console at {advertised}/ui/", config.node_id);
        }
    }
    serve_until_shutdown(running, &config, hangup, parent.report_and_wait(addresses)).await
}

/// Binds `address` at once if its port is 0, and replaces that by the port that the system has chosen.
async fn resolve_peer_port(
    network: Arc<dyn Network>,
    address: &mut HostPort,
) -> Result<Arc<dyn Network>, String> {
    if address.port != 0 {
        return Ok(network);
    }
    let listener = network.listen(&address.to_string()).await.map_err(|error| {
        format!("raft_addr: cannot listen on {address}: {error}; choose an address of this machine")
    })?;
    let bound = BoundNetwork::new(network, vec![listener]);
    address.port = bound.port()?;
    Ok(Arc::new(bound))
}

pub fn peer_network(tls: Option<&Arc<Tls>>, is_mixed: bool) -> Arc<dyn Network> {
    match tls {
        Some(tls) => Arc::new(TlsNetwork::new(tls, is_mixed)),
        None => Arc::new(TcpNetwork),
    }
}

/// Closes the Raft port to the callers on other machines that nothing authenticates.
fn protected(network: Arc<dyn Network>, config: &Config) -> Arc<dyn Network> {
    if exposure::admits_other_machines(config) {
        return network;
    }
    Arc::new(ClosedNetwork { network, machine: machine(config) })
}

fn start_check(cli: &Cli, config: &Config, protection: &Protection) -> Option<StartCheck> {
    let (file, cli) = (cli.config.as_ref().map(Path::new), cli.clone());
    start_check::new(Settings::of(config.clone()), file, &protection.keys, move || {
        let config = Config::load(&cli).map_err(|errors| errors.to_string())?;
        let network = peer_network(open_tls(&config, false)?.as_ref(), config.tls_mixed);
        let mut next = NextStart::new(peer_secret(&config), network);
        next.protections = protections(&config);
        next.network_review = Some(exposure::review(&config, Mode::Raft, Vec::new()));
        Ok((Settings::of(config), next))
    })
}

pub fn exit_after_fatal_error(reason: String) {
    log::error!("fatal error, stopping the node: {reason}");
    log_output::flush();
    std::process::exit(1);
}

/// Keeps SIGHUP from killing a service while it starts. SIGTERM and SIGINT may, since that is as safe as a crash.
pub fn catch_hangup() -> Result<Signal, String> {
    signal(SignalKind::hangup()).map_err(signal_error)
}

fn signal_error(error: io::Error) -> String {
    format!("failed to install signal handlers: {error}")
}

/// Waits for a signal, for `released`, or for the node's removal if it exits then, and shuts it down.
pub async fn serve_until_shutdown(
    running: RunningNode,
    config: &Config,
    mut hangup: Signal,
    released: impl Future<Output = ()>,
) -> Result<(), String> {
    let mut is_terminated = false;
    tokio::select! {
        // The signal handlers are installed before a parent learns that the node runs.
        biased;
        signal = wait_for_shutdown_signal(&mut hangup) => {
            is_terminated = signal.map_err(signal_error)? == SignalKind::terminate();
        }
        () = released => {}
        () = running.node.until_removed(), if config.exit_when_removed => {
            log::info!("this node was removed from its cluster; exiting because exit_when_removed is set");
        }
    }
    if is_terminated {
        tokio::select! {
            () = running.node.drain() => {}
            _ = wait_for_shutdown_signal(&mut hangup) => {}
        }
    }
    log::info!("shutting down: completing requests in flight, then persisting the state");
    running.close().await;
    log::info!("shutdown complete");
    Ok(())
}

/// Waits for a shutdown signal. If the node runs on a terminal, SIGHUP means that the terminal is gone, and shuts the
/// node down. For a service, SIGHUP conventionally means to reopen the log or reload the settings; a node does neither,
/// and ignores the signal.
async fn wait_for_shutdown_signal(hangup: &mut Signal) -> io::Result<SignalKind> {
    let is_service = !io::stdin().is_terminal() && !io::stderr().is_terminal();
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    loop {
        let (kind, name) = tokio::select! {
            _ = terminate.recv() => (SignalKind::terminate(), "SIGTERM"),
            _ = interrupt.recv() => (SignalKind::interrupt(), "SIGINT (Ctrl-C)"),
            _ = hangup.recv() => (SignalKind::hangup(), "SIGHUP: the terminal was closed"),
        };
        if is_service && kind == SignalKind::hangup() {
            log::info!(
                "ignoring SIGHUP: settings are read only at startup, and the log goes to standard error"
            );
            continue;
        }
        log::info!("received {name}");
        return Ok(kind);
    }
}
