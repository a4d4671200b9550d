//! One node: wired to this machine ([`Serving`]), and run until a signal ([`run`]).
//!
//! Threads: the main one runs the actix system (membership and the HTTP actor), HTTP workers
//! serve requests, one runs Raft and the peer connections, and the log, storage, checkpoint, watch and scrub
//! actors have a thread each (docs/DESIGN.md, "Consensus has one thread").

use std::io::{self, IsTerminal};
use std::process::ExitCode;
use std::sync::Arc;

use actix::{Actor, Addr, Arbiter, ArbiterHandle, System};
use actix_web::dev::ServerHandle;
use conuredb::actors::OnFatal;
use conuredb::actors::http::HttpActor;
use conuredb::actors::membership::autopilot::Rules;
use conuredb::actors::messages::inside::Close;
use conuredb::actors::node::{Environment, Node, NodeOptions, Threads};
use conuredb::actors::peer::handshake::Secret;
use conuredb::actors::peer::net::{Network, Nowhere};
use conuredb::actors::raft::context::{RaftTiming, USUAL_CHECKPOINT_ENTRIES};
use conuredb::codec::MAX_ENCODED_BYTES;
use conuredb::config::{self, Cli, Config};
use conuredb::env::Random;
use conuredb::etcd;
use conuredb::frontend::Frontend;
use conuredb::http;
use conuredb::logs::LogSwitch;
use conuredb::metrics::Metrics;
use conuredb::os::net::TcpNetwork;
use conuredb::os::seeds::HttpSeeds;
use conuredb::os::tls::{Tls, TlsNetwork};
use conuredb::os::{OsClock, OsRandom, files, process};
use conuredb::storage::disk::{self, Disk};
use conuredb::storage::log::LogOptions;
use conuredb::storage::store::StoreOptions;
use conuredb::threads;
use conuredb::types::{NEWEST_LEVEL, Retention, hash_of};
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::eventual::{Beside, EventualPart, alone, speak};
use crate::listen::{Listeners, etcd_connections, listen, open_tls, serve_etcd, tell_openness};

/// Where a data directory has the eventually consistent store.
pub const BESIDE: &str = "eventual";

/// Threads that parse requests and build replies, for HTTP and for etcd's API each.
const HTTP_WORKERS: usize = 2;

/// Runs a node with the settings that the flags and what else there is amount to.
pub fn run(cli: &Cli) -> ExitCode {
    run_in_part(cli, None)
}

/// The same, of a node that may be one of an eventually consistent store.
pub fn run_in_part(cli: &Cli, eventual: Option<EventualPart>) -> ExitCode {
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
    let log = match LogSwitch::new(&config.log_level, config.log_format) {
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
    match System::new().block_on(serve(config, log, eventual)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(reason) => {
            log::error!("{reason}");
            ExitCode::FAILURE
        }
    }
}

/// The runtime of an arbiter's thread.
pub async fn runtime_of(arbiter: &Arbiter) -> Result<Handle, String> {
    let (sender, runtime) = oneshot::channel();
    arbiter.spawn_fn(move || {
        threads::name(c"consensus");
        drop(sender.send(Handle::current()));
    });
    runtime.await.map_err(|_| "cannot start the thread for consensus".to_owned())
}

async fn serve(
    mut config: Config,
    log: LogSwitch,
    eventual: Option<EventualPart>,
) -> Result<(), String> {
    let say = |error: &dyn std::fmt::Display| error.to_string();
    for warning in &config.warnings {
        log::warn!("{warning}");
    }
    let (files, most) = (files::raise(), config.limits.max_connections);
    config.limits.max_connections = most.min(files::connections(files) - etcd_connections(&config));
    if config.limits.max_connections < most {
        log::warn!(
            "limits.max_connections is {most}, and this process may open {files} files: {} connections are taken at a time; \
             raise the limit (LimitNOFILE= of systemd, ulimit -Hn) or lower the setting",
            config.limits.max_connections
        );
    }
    // In full: what a relative path means depends on where the node was started.
    let directory = std::path::absolute(&config.data_dir).unwrap_or(config.data_dir.clone());
    let log_dir = config.storage.log_dir.as_deref();
    let log_dir = log_dir.map(std::path::absolute).transpose().map_err(|error| say(&error))?;
    let is_eventual = eventual.is_some();
    crate::kinds::check(&directory, is_eventual).map_err(|error| say(&error))?;
    let tls = open_tls(&config, is_eventual)?;
    let place = NodeSetup {
        disk: disk::open_node(&directory, log_dir.as_deref()).map_err(|error| say(&error))?,
        http: listen(&config, tls.as_ref())?,
        log,
        network: match (&eventual, &tls) {
            (Some(_), _) => Arc::new(Nowhere),
            (None, Some(tls)) => Arc::new(TlsNetwork::new(tls, config.tls_mixed)),
            (None, None) => Arc::new(TcpNetwork),
        },
        tls,
        eventual,
        beside: match config.eventual {
            true => {
                Some(disk::open_node(&directory.join(BESIDE), None).map_err(|error| say(&error))?)
            }
            false => None,
        },
        on_fatal: Arc::new(|reason| {
            log::error!(
                "this node stops, since it could not keep its promises otherwise: {reason}"
            );
            std::process::exit(1);
        }),
    };
    let serving = Serving::start(&config, place).await?;
    tell_openness(&config, is_eventual, serving.has_users() || config.admin_token.is_some());
    if let Some(bare) = &config.bare_http_addr {
        log::info!("{} serves the bare-key API on {bare}", config.node_id);
    }
    if !config.serves_only_bare() {
        let (on, advertised) = (&config.http_addr, config.http_advertise());
        log::info!("{} serves HTTP on {on}, as {advertised}", config.node_id);
        if let Some(https) = &config.https_addr {
            log::info!("{} serves HTTPS on {https}", config.node_id);
        }
    }

    tokio::select! {
        signal = wait_for_end() => signal.map_err(|error| format!("cannot wait for signals: {error}"))?,
        () = serving.node.until_removed(), if config.exit_when_removed => {
            log::info!("this node was removed from its cluster, and is set to end then");
        }
    }
    log::info!("closing: requests under way are answered, then the state is written");
    serving.close().await;
    log::info!("closed");
    Ok(())
}

/// Where a node is put: what it owns of this machine, and who hears of its end.
pub struct NodeSetup {
    pub disk: Arc<dyn Disk>,
    pub http: Listeners,
    /// The log of this process.
    pub log: LogSwitch,
    pub network: Arc<dyn Network>,
    pub tls: Option<Arc<Tls>>,
    pub eventual: Option<EventualPart>,
    /// That of the eventually consistent store beside the node's own.
    pub beside: Option<Arc<dyn Disk>>,
    pub on_fatal: OnFatal,
}

/// A node that serves, with the threads under it.
pub struct Serving {
    node: Node,
    http: Addr<HttpActor>,
    server: ServerHandle,
    /// Resolves when the server has ended.
    serving: JoinHandle<io::Result<()>>,
    etcd: Option<etcd::Server>,
    consensus: Arbiter,
    beside: Option<Beside>,
}

impl Serving {
    /// Starts a node in the actix system of this thread.
    pub async fn start(config: &Config, place: NodeSetup) -> Result<Serving, String> {
        let say = |error: &dyn std::fmt::Display| error.to_string();
        let disk = place.disk;
        let metrics = Arc::new(Metrics::new(env!("CARGO_PKG_VERSION")));
        metrics.sample_by(process::sampler(disk.clone()));
        let consensus = Arbiter::new();
        let around = Environment {
            disk,
            network: place.network,
            clock: Arc::new(OsClock),
            random: Arc::new(OsRandom),
            seeds: Arc::new(HttpSeeds {
                tls: place.tls.clone(),
                secret: config
                    .cluster_secret
                    .as_ref()
                    .map_or_else(Vec::new, |it| it.expose().to_vec()),
            }),
            runtime: runtime_of(&consensus).await?,
            metrics: metrics.clone(),
            on_fatal: place.on_fatal,
        };
        let options = node_options(config, consensus.handle());
        let options = if place.eventual.is_some() { alone(options) } else { options };
        let etcd_url = place.http.etcd.as_ref().and(config.etcd_advertise());
        let options = NodeOptions { etcd_url: etcd_url.map(|url| url.to_string()), ..options };
        let is_read_only = place.eventual.as_ref().is_some_and(|part| part.is_read_only);
        let started = Node::start(options.clone(), around.clone()).await;
        let mut node = started.map_err(|error| say(&error))?;
        node.start_scrub(config.storage.scrub_bytes_per_second);
        if let Some(part) = place.eventual {
            speak(&mut node, &options, part.replica, "/members/sync", place.tls.as_ref())?;
        }
        let beside = match place.beside {
            Some(disk) => Some(
                Beside::start(config, disk, &around, node.gateway(), place.tls.as_ref()).await?,
            ),
            None => None,
        };

        if let Some(tls) = &place.tls {
            actix::spawn(tls.clone().follow(metrics.clone()));
        }
        let bare_addr = place.http.bare_addr;
        let options =
            http::HttpOptions { bare_addr, is_read_only, ..http_options(config, place.log) };
        let frontend = Arc::new(Frontend::new(node.gateway(), metrics, options.clone()));
        let etcd = match place.http.etcd {
            Some(socket) => Some(serve_etcd(
                config,
                socket,
                place.tls.as_ref(),
                frontend.clone(),
                HTTP_WORKERS,
            )?),
            None => None,
        };
        let mut state = http::State::of(frontend);
        if let Some(beside) = &beside {
            let options = http::HttpOptions { takes_any_bytes: true, bare_addr: None, ..options };
            let (gateway, metrics) = (beside.node.gateway(), beside.metrics.clone());
            state = state.with_eventual(Frontend::new(gateway, metrics, options));
        }
        let server =
            http::server(state, place.http.all, HTTP_WORKERS).map_err(|error| say(&error))?;
        let handle = server.handle();
        Ok(Serving {
            node,
            http: HttpActor::new(handle.clone()).start(),
            server: handle,
            serving: actix::spawn(server),
            etcd,
            consensus,
            beside,
        })
    }

    fn has_users(&self) -> bool {
        !self.node.gateway().security.access().is_open()
    }

    /// Closes in order: requests are answered, the lead is handed over, the state is written.
    pub async fn close(self) {
        self.node.end_watches().await;
        if let Some(beside) = &self.beside {
            beside.node.end_watches().await;
        }
        let etcd = async {
            if let Some(etcd) = self.etcd {
                etcd.stop().await;
            }
        };
        let _ = tokio::join!(self.http.send(Close), etcd);
        let _ = self.serving.await;
        if let Some(beside) = self.beside {
            beside.close().await;
        }
        self.node.close().await;
        self.consensus.stop();
    }

    /// Ends the node as the death of its process would: its ports close, its threads stop where they are. The actix
    /// system of this thread has to end after it, and with it what is left: the HTTP workers and membership.
    pub async fn kill(self) {
        self.consensus.stop();
        drop(self.etcd);
        let threads = self.node.kill();
        self.server.stop(false).await;
        let _ = self.serving.await;
        for thread in threads.into_iter().chain([self.consensus]) {
            // It fails for a thread that panicked, which then has ended as well.
            let _ = thread.join();
        }
    }
}

/// Waits for a signal that ends the node. SIGHUP says to a program at a terminal that this is gone; to a service it says to
/// open its log again, or to read its settings, of which a node does neither.
async fn wait_for_end() -> io::Result<()> {
    let is_service = !io::stdin().is_terminal() && !io::stderr().is_terminal();
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    loop {
        tokio::select! {
            _ = terminate.recv() => log::info!("SIGTERM"),
            _ = interrupt.recv() => log::info!("ctrl-c"),
            _ = hangup.recv() => {
                if is_service {
                    log::info!("SIGHUP has no effect: settings are read at the start, the log goes to standard error");
                    continue;
                }
                log::info!("SIGHUP: the terminal is gone");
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
        // Known when it is listened for.
        etcd_url: None,
        founds: config.bootstrap.unwrap_or(!config.join && config.seeds.is_empty()),
        seeds: config.seeds.iter().map(ToString::to_string).collect(),
        is_eventual: false,
        cluster: config.cluster.iter().map(ToString::to_string).collect(),
        secret: match &config.former_cluster_secret {
            Some(former) => secret(config.cluster_secret.as_ref()).after(secret(Some(former))),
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
            // Not what this node accepts from clients: peers may be set to accept more.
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

fn secret(given: Option<&config::Secret>) -> Secret {
    given.map_or_else(Secret::default, |given| {
        Secret::new(given.expose().to_vec()).as_given(given.expose_literal().to_vec())
    })
}

/// The memory for pages. What is not used takes none, so by default it is a part of what there is.
fn cache_bytes(set: usize) -> usize {
    const UNKNOWN: u64 = 512 << 20;
    let part = process::memory_bytes().unwrap_or(UNKNOWN) / 4;
    if set == 0 { part as usize } else { set }
}

fn http_options(config: &Config, log: LogSwitch) -> http::HttpOptions {
    http::HttpOptions {
        node_name: config.node_id.clone(),
        mode: "cluster".into(),
        follower_mode: config.follower_mode,
        log,
        audit: config.audit,
        slow_request: config.log_slow_request,
        origins: config.http_origins.clone(),
        hosts: config.http_hosts.clone(),
        is_reachable: config.reachable_http().or(config.reachable_etcd()).is_some(),
        admin_token: config
            .admin_token
            .as_ref()
            .map(|token| hash_of(&String::from_utf8_lossy(token.expose()))),
        node_secrets: [&config.cluster_secret, &config.former_cluster_secret]
            .into_iter()
            .flatten()
            .map(|secret| secret.expose().to_vec().into())
            .collect(),
        request_id_base: OsRandom.next_u64(),
        lease_reads: !config.raft.lease_clock_drift.is_zero(),
        limits: config.limits.clone(),
        timeouts: config.timeouts.clone(),
        barrier_timeout: config.barrier_timeout,
        ..http::HttpOptions::default()
    }
}
