//! Runs one node: [`RunningNode`] connects it to the real disk, network and clock, and [`run`] runs it until a signal
//! arrives.
//!
//! Threads: the main thread runs the actix system (the membership and HTTP actors), HTTP workers serve requests, one
//! thread runs Raft and the peer connections, and the log, storage, checkpoint, watch and scrub actors have a thread
//! each (docs/design/consensus.md, "Threading model").

use std::io::{self, IsTerminal};
use std::process::ExitCode;
use std::sync::Arc;

use actix::{Actor, Addr, Arbiter, ArbiterHandle, System};
use actix_web::dev::ServerHandle;
use conuredb::actors::OnFatal;
use conuredb::actors::http::HttpActor;
use conuredb::actors::membership::autopilot::Rules;
use conuredb::actors::messages::internal::Close;
use conuredb::actors::node::{Environment, Node, NodeOptions, Threads};
use conuredb::actors::peer::handshake::Secret;
use conuredb::actors::peer::net::{Network, NoNetwork};
use conuredb::actors::raft::context::{RaftTiming, USUAL_CHECKPOINT_ENTRIES};
use conuredb::codec::MAX_ENCODED_BYTES;
use conuredb::config::{self, Cli, Config};
use conuredb::frontend::Frontend;
use conuredb::http;
use conuredb::logs::LogSwitch;
use conuredb::metrics::Metrics;
use conuredb::os::net::TcpNetwork;
use conuredb::os::seeds::HttpSeeds;
use conuredb::os::tls::{Tls, TlsNetwork};
use conuredb::os::{OsClock, OsRandom, files, heap, log_output, process};
use conuredb::storage::disk::{self, Disk};
use conuredb::storage::log::LogOptions;
use conuredb::storage::store::StoreOptions;
use conuredb::threads;
use conuredb::types::{NEWEST_LEVEL, Retention};
use tokio::runtime::Handle;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::etcd_port::EtcdPort;
use crate::eventual::{CompanionStore, EventualSettings, single_node_options, start_replication};
use crate::listen::{
    Listeners, etcd_connections, listen, open_tls, serve_etcd, warn_about_exposure,
};
use crate::options::{cache_bytes, http_options};
use crate::workers;

/// The subdirectory of a data directory that holds the eventually consistent store.
pub const EVENTUAL_DIR: &str = "eventual";

/// Runs a node with the settings from the flags, the environment and the configuration file.
pub fn run(cli: &Cli) -> ExitCode {
    run_with_mode(cli, None)
}

/// Like `run`, but as a node of an eventually consistent store if `eventual` is given.
pub fn run_with_mode(cli: &Cli, eventual: Option<EventualSettings>) -> ExitCode {
    let config = match Config::load(cli) {
        Ok(config) => config,
        Err(errors) => {
            eprintln!("conure-db: {errors}");
            return ExitCode::from(2);
        }
    };
    if cli.check_config {
        for warning in &config.warnings {
            eprintln!("conure-db: warning: {warning}");
        }
        print!("{}", config.to_yaml());
        return ExitCode::SUCCESS;
    }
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
    let code = match System::new().block_on(serve(config, log, eventual)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(reason) => {
            log::error!("{reason}");
            ExitCode::FAILURE
        }
    };
    log_output::flush();
    code
}

/// Names an arbiter's thread `consensus`, and returns its runtime.
pub async fn runtime_of(arbiter: &Arbiter) -> Result<Handle, String> {
    let (sender, runtime) = oneshot::channel();
    arbiter.spawn_fn(move || {
        threads::name(c"consensus");
        drop(sender.send(Handle::current()));
    });
    runtime.await.map_err(|_| "cannot start the consensus thread".to_owned())
}

async fn serve(
    mut config: Config,
    log: LogSwitch,
    eventual: Option<EventualSettings>,
) -> Result<(), String> {
    let to_message = |error: &dyn std::fmt::Display| error.to_string();
    for warning in config.warnings.iter().chain(eventual.iter().flat_map(|it| &it.warnings)) {
        log::warn!("{warning}");
    }
    fit_to_file_limit(&mut config, files::raise());
    heap::extend_small_pages(workers::thread_count(config.workers));
    // Use absolute paths: the meaning of a relative one depends on where the node was started.
    let directory = std::path::absolute(&config.data_dir).unwrap_or(config.data_dir.clone());
    let log_dir = config.storage.log_dir.as_deref();
    let log_dir =
        log_dir.map(std::path::absolute).transpose().map_err(|error| to_message(&error))?;
    let is_eventual = eventual.is_some();
    crate::directory_checks::check_not_etcd(&directory, log_dir.as_deref(), is_eventual)
        .map_err(|error| to_message(&error))?;
    crate::directory_checks::check_not_other_kind(&directory, is_eventual)
        .map_err(|error| to_message(&error))?;
    let tls = open_tls(&config, is_eventual)?;
    let setup = NodeSetup {
        disk: disk::open_node(&directory, log_dir.as_deref())
            .map_err(|error| to_message(&error))?,
        listeners: listen(&config, tls.as_ref(), is_eventual)?,
        log,
        network: match (&eventual, &tls) {
            (Some(_), _) => Arc::new(NoNetwork),
            (None, Some(tls)) => Arc::new(TlsNetwork::new(tls, config.tls_mixed)),
            (None, None) => Arc::new(TcpNetwork),
        },
        tls,
        eventual,
        companion_disk: match config.eventual {
            true => Some(
                disk::open_node(&directory.join(EVENTUAL_DIR), None)
                    .map_err(|error| to_message(&error))?,
            ),
            false => None,
        },
        on_fatal: Arc::new(|reason| {
            log::error!("fatal error, stopping the node: {reason}");
            log_output::flush();
            std::process::exit(1);
        }),
    };
    // SIGHUP must not kill a service while it starts. SIGTERM and SIGINT may, since that is as safe as a crash.
    let signal_error = |error| format!("failed to install signal handlers: {error}");
    let hangup = signal(SignalKind::hangup()).map_err(signal_error)?;
    let running = RunningNode::start(&config, setup).await?;
    warn_about_exposure(&config, is_eventual, running.has_users() || config.admin_token.is_some());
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
    }

    tokio::select! {
        signal = wait_for_shutdown_signal(hangup) => signal.map_err(signal_error)?,
        () = running.node.until_removed(), if config.exit_when_removed => {
            log::info!("this node was removed from its cluster; exiting because exit_when_removed is set");
        }
    }
    log::info!("shutting down: completing requests in flight, then persisting the state");
    running.close().await;
    log::info!("shutdown complete");
    Ok(())
}

/// Chooses the number of workers, and lowers it and the connection limit to what the open file limit allows.
fn fit_to_file_limit(config: &mut Config, file_limit: u64) {
    let warn_if_lowered = |key: &str, configured: usize, allowed: usize, what: &str| {
        if allowed < configured {
            log::warn!(
                "{key} is {configured}, but the open file limit of {file_limit} allows only {allowed} {what}; \
                 raise the limit (LimitNOFILE= in systemd, ulimit -Hn) or lower the setting"
            );
        }
    };
    let count = workers::count(config.workers, file_limit);
    warn_if_lowered("workers", config.workers, count, "workers");
    config.workers = count;
    let allowed = workers::connections(count, file_limit) - etcd_connections(config);
    let configured = config.limits.max_connections;
    warn_if_lowered("limits.max_connections", configured, allowed, "connections");
    config.limits.max_connections = configured.min(allowed);
}

/// The resources of a node on this machine, and its handler for fatal errors.
pub struct NodeSetup {
    pub disk: Arc<dyn Disk>,
    pub listeners: Listeners,
    /// The process-wide logger.
    pub log: LogSwitch,
    pub network: Arc<dyn Network>,
    pub tls: Option<Arc<Tls>>,
    pub eventual: Option<EventualSettings>,
    /// The disk of the eventually consistent store that runs alongside the node's own.
    pub companion_disk: Option<Arc<dyn Disk>>,
    pub on_fatal: OnFatal,
}

/// A running node with its servers and threads.
pub struct RunningNode {
    node: Node,
    http: Addr<HttpActor>,
    server: ServerHandle,
    /// Resolves when the server has stopped.
    server_task: JoinHandle<io::Result<()>>,
    etcd: Option<EtcdPort>,
    consensus: Arbiter,
    companion: Option<CompanionStore>,
}

impl RunningNode {
    /// Starts a node in the actix system of this thread. The caller must have chosen `config.workers`.
    pub async fn start(config: &Config, setup: NodeSetup) -> Result<RunningNode, String> {
        let to_message = |error: &dyn std::fmt::Display| error.to_string();
        let disk = setup.disk;
        let metrics = Arc::new(Metrics::new(env!("CARGO_PKG_VERSION")));
        metrics.sample_by(process::sampler(disk.clone()));
        let consensus = Arbiter::new();
        let env = Environment {
            disk,
            network: setup.network,
            clock: Arc::new(OsClock),
            random: Arc::new(OsRandom),
            seeds: Arc::new(HttpSeeds {
                tls: setup.tls.clone(),
                secret: config
                    .cluster_secret
                    .as_ref()
                    .map_or_else(Vec::new, |it| it.expose().to_vec()),
            }),
            runtime: runtime_of(&consensus).await?,
            metrics: metrics.clone(),
            on_fatal: setup.on_fatal,
        };
        let options = node_options(config, consensus.handle());
        let options = if setup.eventual.is_some() { single_node_options(options) } else { options };
        let etcd_url = setup.listeners.etcd.as_ref().and(config.etcd_advertise());
        let options = NodeOptions { etcd_url: etcd_url.map(|url| url.to_string()), ..options };
        let is_read_only = setup.eventual.as_ref().is_some_and(|settings| settings.is_read_only);
        let started = Node::start(options.clone(), env.clone()).await;
        let mut node = started.map_err(|error| to_message(&error))?;
        apply_size_limits(&node, config);
        node.start_scrub(config.storage.scrub_bytes_per_second);
        if let Some(settings) = setup.eventual {
            let replica = settings.into_replica_options(config);
            start_replication(&mut node, &options, replica, "/members/sync", setup.tls.as_ref())
                .await?;
        }
        let companion = match setup.companion_disk {
            Some(disk) => Some(
                CompanionStore::start(config, disk, &env, node.gateway(), setup.tls.as_ref())
                    .await?,
            ),
            None => None,
        };

        if let Some(tls) = &setup.tls {
            actix::spawn(tls.clone().follow(metrics.clone()));
        }
        let bare_addr = setup.listeners.bare_addr;
        let options =
            http::HttpOptions { bare_addr, is_read_only, ..http_options(config, setup.log) };
        let frontend = Arc::new(Frontend::new(node.gateway(), metrics, options.clone()));
        let etcd = setup.listeners.etcd.map(|socket| {
            let (config, tls, frontend) = (config.clone(), setup.tls.clone(), frontend.clone());
            EtcdPort::open(socket, node.identity(), move |socket| {
                serve_etcd(&config, socket, tls.as_ref(), frontend.clone(), config.workers)
            })
        });
        let etcd = etcd.transpose()?;
        let mut state = http::State::from_frontend(frontend);
        if node.replica_admin().is_none() {
            state = state.with_relay(node.relay());
        }
        if let Some(companion) = &companion {
            let options = http::HttpOptions { takes_any_bytes: true, bare_addr: None, ..options };
            let (gateway, metrics) = (companion.node.gateway(), companion.metrics.clone());
            state = state.with_eventual(Frontend::new(gateway, metrics, options));
        }
        let companion_admin =
            companion.as_ref().and_then(|companion| companion.node.replica_admin());
        let state = state.with_replica_admins(node.replica_admin(), companion_admin);
        let server = http::server(state, setup.listeners.http, config.workers)
            .map_err(|error| to_message(&error))?;
        let handle = server.handle();
        Ok(RunningNode {
            node,
            http: HttpActor::new(handle.clone()).start(),
            server: handle,
            server_task: actix::spawn(server),
            etcd,
            consensus,
            companion,
        })
    }

    fn has_users(&self) -> bool {
        !self.node.gateway().security.access().is_open()
    }

    /// Shuts down gracefully: completes the requests in flight, transfers leadership, and persists the state.
    pub async fn close(self) {
        self.node.end_watches().await;
        if let Some(companion) = &self.companion {
            companion.node.end_watches().await;
        }
        let etcd = async {
            if let Some(etcd) = self.etcd {
                etcd.stop().await;
            }
        };
        let _ = tokio::join!(self.http.send(Close), etcd);
        let _ = self.server_task.await;
        if let Some(companion) = self.companion {
            companion.close().await;
        }
        self.node.close().await;
        self.consensus.stop();
    }

    /// Stops the node as if its process had died: its ports close and its threads stop abruptly. The caller must then
    /// stop this thread's actix system, which stops the rest: the HTTP workers and the membership actor.
    pub async fn kill(self) {
        self.consensus.stop();
        drop(self.etcd);
        let threads = self.node.kill();
        self.server.stop(false).await;
        let _ = self.server_task.await;
        for thread in threads.into_iter().chain([self.consensus]) {
            // The join fails if the thread panicked, in which case it has also exited.
            let _ = thread.join();
        }
    }
}

/// Waits for a shutdown signal. If the node runs on a terminal, SIGHUP means that the terminal is gone, and shuts the
/// node down. For a service, SIGHUP conventionally means to reopen the log or reload the settings; a node does neither,
/// and ignores the signal.
async fn wait_for_shutdown_signal(mut hangup: Signal) -> io::Result<()> {
    let is_service = !io::stdin().is_terminal() && !io::stderr().is_terminal();
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    loop {
        tokio::select! {
            _ = terminate.recv() => log::info!("received SIGTERM"),
            _ = interrupt.recv() => log::info!("received SIGINT (Ctrl-C)"),
            _ = hangup.recv() => {
                if is_service {
                    log::info!("ignoring SIGHUP: settings are read only at startup, and the log goes to standard error");
                    continue;
                }
                log::info!("received SIGHUP: the terminal was closed");
            }
        }
        return Ok(());
    }
}

pub fn node_options(config: &Config, consensus: ArbiterHandle) -> NodeOptions {
    NodeOptions {
        name: config.node_id.clone(),
        raft_addr: config.raft_addr.to_string(),
        raft_advertise_addr: Some(config.raft_advertise().to_string()),
        http_advertise_addr: config.http_advertise().to_string(),
        // Set later, once the port is bound.
        etcd_url: None,
        founds: config.bootstrap.unwrap_or(!config.join && config.seeds.is_empty()),
        seeds: config.seeds.iter().map(ToString::to_string).collect(),
        is_eventual: false,
        cluster: config.cluster.iter().map(ToString::to_string).collect(),
        secret: match &config.former_cluster_secret {
            Some(previous) => secret(config.cluster_secret.as_ref()).after(secret(Some(previous))),
            None => secret(config.cluster_secret.as_ref()),
        },
        newest_level: NEWEST_LEVEL,
        timing: RaftTiming {
            heartbeat_interval: config.raft.heartbeat_interval,
            election_timeout_min: config.raft.election_timeout_min,
            election_timeout_max: config.raft.election_timeout_max,
            checkpoint_entries: USUAL_CHECKPOINT_ENTRIES,
            checkpoint_bytes: config.raft.checkpoint_log_bytes,
            keep_entries: config.raft.keep_log_entries,
            snapshot_bytes_per_second: config.raft.snapshot_bytes_per_second,
            lease_clock_drift: Some(config.raft.lease_clock_drift).filter(|drift| !drift.is_zero()),
        },
        retention: Retention {
            changes: config.storage.history_max_changes,
            bytes: config.storage.history_max_bytes,
            age_ms: config.storage.history_age_ms(),
        },
        store: StoreOptions { cache_bytes: cache_bytes(config.storage.cache_bytes) },
        log: LogOptions {
            segment_bytes: config.storage.log_segment_bytes,
            // This is not `limits.max_value_bytes`, because the log also holds entries from peers, which may be
            // configured to accept larger values.
            max_payload_bytes: MAX_ENCODED_BYTES,
            nonce: rand::random(),
            ..LogOptions::default()
        },
        rules: Rules {
            remove_dead_after: Some(config.membership.remove_dead_after)
                .filter(|after| !after.is_zero()),
            odd_voters: config.membership.odd_voters,
            replace_damaged: config.membership.replace_damaged,
            rejoins: config.membership.rejoin,
        },
        threads: Threads::Dedicated { consensus },
    }
}

/// Sets the quota, and turns the history limits that the operator set explicitly into hard limits, even if they equal the
/// defaults.
pub fn apply_size_limits(node: &Node, config: &Config) {
    node.set_quota(config.quota_bytes);
    let is_set = |key: &str| config.origins.contains_key(key);
    node.fix_history_limits(
        is_set("storage.history_max_changes"),
        is_set("storage.history_max_bytes"),
    );
}

fn secret(configured_secret: Option<&config::Secret>) -> Secret {
    configured_secret.map_or_else(Secret::default, |configured_secret| {
        Secret::new(configured_secret.expose().to_vec())
            .as_given(configured_secret.expose_literal().to_vec())
    })
}
