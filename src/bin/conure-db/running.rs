//! A node that is connected to the real disk, network and clock, with its servers.
//!
//! Threads: the main thread runs the actix system (the membership and HTTP actors), HTTP workers serve requests, one
//! thread runs Raft and the peer connections, and the log, storage, checkpoint, watch and scrub actors have a thread
//! each (docs/design/consensus.md, "Threading model").

use std::io;
use std::sync::Arc;

use actix::{Actor, Addr, Arbiter};
use actix_web::dev::{Server, ServerHandle};
use conure_base::config::Config;
use conure_node::actors::OnFatal;
use conure_node::actors::http::HttpActor;
use conure_node::actors::messages::internal::Close;
use conure_node::actors::node::{Environment, Node, Protection, StartCheck};
use conure_node::actors::peer::net::Network;
use conuredb::frontend::Frontend;
use conuredb::logs::LogSwitch;
use conuredb::metrics::Metrics;

use conure_base::protections::{ProtectionKind, Protections};
use conure_base::threads;
use conure_storage::storage::disk::Disk;
use conure_storage::storage::encryption::Rekey;
use conuredb::http;
use conuredb::os::seeds::HttpSeeds;
use conuredb::os::tls::Tls;
use conuredb::os::{OsClock, OsRandom, files, process};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::etcd_port::EtcdPort;
use crate::eventual::{CompanionStore, EventualSettings, SYNC_PATH, single_node_options};
use crate::exposure::{self, Mode};
use crate::listen::{Listeners, warn_about_loopback_name};
use crate::options::{http_options, node_options, root_password_hash, start_options};
use crate::preparation::ReplayProbes;
use crate::secret_files::SecretFiles;
use crate::{capacity, preparation, replica_restore, workers};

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
    pub protection: Protection,
    /// Those of the settings. A users file and encryption keys add their own.
    pub protections: Protections,
    pub start_check: Option<StartCheck>,
    /// The node's name in etcd's member list, if it runs in etcd mode.
    pub listed_name: Option<String>,
}

impl NodeSetup {
    fn mode(&self) -> Mode {
        match &self.eventual {
            Some(settings) => Mode::Kvs { has_users_file: settings.users.is_some() },
            None if self.listed_name.is_some() => Mode::Etcd,
            None => Mode::Raft,
        }
    }

    fn all_protections(&self) -> Protections {
        let mut all = self.protections.clone();
        let has_users_file = self.mode() == Mode::Kvs { has_users_file: true };
        all.present.extend(has_users_file.then_some(ProtectionKind::Login));
        all.present.extend(self.protection.keys.current_id().map(|_| ProtectionKind::Encryption));
        all
    }

    /// Returns the sockets on which to answer probes during the replay. A new node has nothing to replay.
    fn replay_sockets(&self) -> io::Result<Vec<http::Socket>> {
        if self.disk.list()?.is_empty() { Ok(Vec::new()) } else { self.listeners.for_probes() }
    }

    /// Brings both disks under the current key. Neither changes unless the keys open both.
    async fn rekey(&mut self) -> io::Result<()> {
        let keys = &self.protection.keys;
        let disks = [&mut self.disk].into_iter().chain(&mut self.companion_disk);
        let plans = disks.map(|disk| Ok((Rekey::plan(disk.clone(), keys)?, disk)));
        for (plan, disk) in plans.collect::<io::Result<Vec<_>>>()? {
            *disk = preparation::rekey(plan, keys, &self.listeners.for_probes()?).await?;
        }
        Ok(())
    }
}

/// A running node with its servers and threads.
pub struct RunningNode {
    pub node: Node,
    pub metrics: Arc<Metrics>,
    http: Option<HttpServer>,
    etcd: Option<EtcdPort>,
    consensus: Arbiter,
    companion: Option<CompanionStore>,
}

impl RunningNode {
    /// Starts a node in the actix system of this thread. The caller must have chosen `config.workers`.
    pub async fn start(config: &Config, mut setup: NodeSetup) -> Result<RunningNode, String> {
        let to_message = |error: &dyn std::fmt::Display| error.to_string();
        let plan = capacity::memory_plan(config);
        setup.listeners.bound_buffers(&plan).map_err(|error| to_message(&error))?;
        let secret_files = SecretFiles::read(config);
        let replicas = setup.eventual.iter().flat_map(|it| &it.replica.seeds);
        let seeds = replicas.filter_map(|it| it.parse().ok()).chain(config.seeds.clone());
        let peers: Vec<_> = seeds.map(|it| it.at).chain(config.cluster.clone()).collect();
        let (mode, ports) = (setup.mode(), setup.listeners.reachable_ports(config));
        exposure::check_configured_peers(config, mode, &peers).await?;
        let own = if setup.eventual.is_some() { &config.http_addr } else { &config.raft_addr };
        actix::spawn(warn_about_loopback_name(own.clone(), peers));
        setup.rekey().await.map_err(|error| to_message(&error))?;
        let disk = setup.disk.clone();
        let metrics = Arc::new(Metrics::new(env!("CARGO_PKG_VERSION")));
        metrics.sample_by(process::sampler(disk.clone()));
        actix::spawn(capacity::monitor_limit(plan.total_bytes(), metrics.clone()));
        let consensus = Arbiter::new();
        let seeds = Arc::new(HttpSeeds {
            tls: setup.tls.clone(),
            secret: config.cluster_secret.as_ref().map_or_else(Vec::new, |it| it.expose().to_vec()),
        });
        let env = Environment {
            disk,
            network: setup.network.clone(),
            clock: Arc::new(OsClock),
            random: Arc::new(OsRandom),
            seeds: seeds.clone(),
            runtime: runtime_of(&consensus).await?,
            metrics: metrics.clone(),
            on_fatal: setup.on_fatal.clone(),
        };
        let restored = replica_restore::restore_if_empty(config, &setup, &seeds).await;
        restored.map_err(|error| to_message(&error))?;
        let options = node_options(config, consensus.handle());
        let mut options =
            if setup.eventual.is_some() { single_node_options(options) } else { options };
        options.etcd_url = setup.listeners.etcd.as_ref().map(|(_, api)| api.urls.clone());
        if !setup.listeners.advertises_http {
            options.http_advertise_addr.clear();
            options.seeds = config.seeds.iter().map(|seed| seed.at.to_string()).collect();
        }
        let is_read_only = setup.eventual.as_ref().is_some_and(|settings| settings.is_read_only);
        let probes =
            ReplayProbes::start(setup.replay_sockets().map_err(|error| to_message(&error))?);
        let mut start = start_options(config, setup.protection.clone());
        start.root_password_hash = root_password_hash(config)?;
        start.protections = setup.all_protections();
        start.network_review = Some(exposure::review(config, mode, ports.clone()));
        start.start_check = setup.start_check;
        start.listed_name = setup.listed_name;
        let users_file = setup.eventual.as_mut().and_then(|settings| settings.users.take());
        if let Some(settings) = setup.eventual {
            let replication = settings.into_replication(
                config,
                SYNC_PATH,
                setup.tls.as_ref(),
                Some(&start.protections),
            )?;
            start.replication = Some(replication);
        }
        let started = Node::start_with(options, env.clone(), start).await;
        let node = started.map_err(|error| to_message(&error))?;
        exposure::log_ports(config, mode, &ports, &node.gateway());
        let companion = match setup.companion_disk {
            Some(disk) => Some(
                CompanionStore::start(
                    config,
                    disk,
                    &env,
                    setup.protection,
                    &node,
                    setup.tls.as_ref(),
                )
                .await?,
            ),
            None => None,
        };
        probes.stop().await;

        if let Some(tls) = &setup.tls {
            actix::spawn(Tls::follow(vec![tls.clone()], metrics.clone()));
        }
        let has_open_port = !config.client_cert_auth && ports.iter().any(|port| port.is_open);
        let mut options = http::HttpOptions {
            bare_addrs: setup.listeners.bare_addrs,
            is_read_only,
            has_open_port,
            max_descriptors: workers::connections(config.workers, files::raise()),
            serves_both_apis: setup.listeners.etcd.is_some() && !setup.listeners.http.is_empty(),
            ..http_options(config, setup.log)
        };
        if let Some((file, replicas)) = users_file.zip(node.gateway().replica) {
            options.users = file.follow(&replicas, &options)?;
        }
        actix::spawn(secret_files.follow(options.admin_token.clone(), node.gateway()));
        let frontend = Arc::new(Frontend::new(node.gateway(), metrics.clone(), options.clone()));
        let etcd = setup.listeners.etcd.map(|(sockets, api)| {
            let (config, frontend) = (config.clone(), frontend.clone());
            EtcdPort::open(sockets, node.identity(), move |sockets| {
                api.serve(&config, sockets, frontend.clone())
            })
        });
        let etcd = etcd.transpose()?;
        let eventual = companion.as_ref().map(|store| store.frontend(options, frontend.clone()));
        let state = http::State::new(frontend, eventual);
        let sockets = Some(setup.listeners.http).filter(|sockets| !sockets.is_empty());
        let server = sockets.map(|sockets| http::server(state, sockets, config.workers));
        let http = server.transpose().map_err(|error| to_message(&error))?.map(HttpServer::spawn);
        Ok(RunningNode { node, metrics, http, etcd, consensus, companion })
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
        let http = async {
            if let Some(http) = self.http {
                let _ = http.actor.send(Close).await;
                let _ = http.task.await;
            }
        };
        tokio::join!(http, etcd);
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
        if let Some(http) = self.http {
            http.handle.stop(false).await;
            let _ = http.task.await;
        }
        for thread in threads.into_iter().chain([self.consensus]) {
            // The join fails if the thread panicked, in which case it has also exited.
            let _ = thread.join();
        }
    }
}

struct HttpServer {
    actor: Addr<HttpActor>,
    handle: ServerHandle,
    /// Resolves when the server has stopped.
    task: JoinHandle<io::Result<()>>,
}

impl HttpServer {
    fn spawn(server: Server) -> HttpServer {
        let handle = server.handle();
        HttpServer {
            actor: HttpActor::new(handle.clone()).start(),
            handle,
            task: actix::spawn(server),
        }
    }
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
