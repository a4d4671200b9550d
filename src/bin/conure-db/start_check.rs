//! The check that a running node could start again. It repeats the steps of a start that change nothing, with the files as
//! they are now. It cannot see changes to the command line or the environment.

use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;
use std::{env, fs, thread};

use bytesize::ByteSize;
use conure_base::config::{Config, HostPort};
use conure_node::actors::node::{NextStart, StartCheck};
use conure_storage::storage::encryption::{KeyId, Keyring};
use conure_storage::storage::kv;
use conure_storage::storage::marker::Marker;
use conure_storage::storage::node_file::NodeFile;
use conure_storage::sync::Mutex;
use rustix::fs::{Access, access, statvfs};
use tokio::sync::watch;

use crate::keys::KeySource;
use crate::listen::bind;
use crate::options::backup_options;
use crate::serve::EVENTUAL_DIR;

/// A result is reused for this multiple of the time that it took. A caller that gave up thus finds it on its next attempt.
const LIFETIME_FACTOR: u32 = 3;

/// Reads the settings and the certificates in the way of the node's mode.
type Configure = dyn Fn() -> Result<(Settings, NextStart), String> + Send + Sync;

/// The settings of a start.
pub struct Settings {
    pub config: Config,
    /// The addresses to listen on, each with the name of its setting.
    pub listeners: Vec<(&'static str, HostPort)>,
}

impl Settings {
    pub fn of(config: Config) -> Settings {
        let all = [
            ("raft_addr", Some(&config.raft_addr)),
            ("http_addr", Some(&config.http_addr)),
            ("https_addr", config.https_addr.as_ref()),
            ("bare_http_addr", config.bare_http_addr.as_ref()),
            ("etcd_addr", config.etcd_addr.as_ref()),
        ];
        let listeners = all
            .into_iter()
            .filter_map(|(setting, address)| Some((setting, address?.clone())))
            .collect();
        Settings { config, listeners }
    }

    fn addresses(&self) -> impl Iterator<Item = &HostPort> {
        self.listeners.iter().map(|(_, address)| address)
    }

    /// Returns whether one of these addresses leads directly to the peer port.
    fn accepts_at(&self, targets: &[SocketAddr]) -> bool {
        // In etcd mode, one setting has several addresses.
        let peer_setting = self
            .listeners
            .iter()
            .find(|(_, address)| *address == self.config.raft_addr)
            .map(|it| it.0);
        let mut listeners =
            self.listeners.iter().filter(|it| peer_setting.is_none_or(|setting| setting == it.0));
        listeners.any(|(_, own)| {
            targets.iter().filter(|target| target.port() == own.port).any(|target| {
                if own.is_wildcard() {
                    UdpSocket::bind((target.ip(), 0)).is_ok()
                } else {
                    resolve(own).contains(target)
                }
            })
        })
    }

    fn listens_on(&self, address: &HostPort) -> bool {
        self.addresses().any(|own| own == address)
    }
}

/// A check that runs or has finished.
type Run = watch::Receiver<Option<Finished>>;

struct Finished {
    result: Result<NextStart, String>,
    valid_until: Instant,
}

struct Checker {
    configure: Box<Configure>,
    running: Settings,
    key_id: Option<KeyId>,
    /// The program, if it was started by its path.
    program: Option<PathBuf>,
    quick_run: Mutex<Option<Run>>,
    thorough_run: Mutex<Option<Run>>,
}

/// Returns the check for a node that starts with `running`, unless it reads from a pipe, which cannot be read twice.
pub fn new(
    running: Settings,
    config_file: Option<&Path>,
    keys: &Keyring,
    configure: impl Fn() -> Result<(Settings, NextStart), String> + Send + Sync + 'static,
) -> Option<StartCheck> {
    let config = &running.config;
    let secrets = [
        &config.cluster_secret_file,
        &config.former_cluster_secret_file,
        &config.admin_token_file,
        &config.root_password_file,
        &config.encryption_key_file,
    ];
    let files = secrets.into_iter().filter_map(Option::as_deref).chain(config_file);
    if files.filter(|path| path.exists()).any(|path| !path.is_file()) {
        return None;
    }
    let checker = Arc::new(Checker {
        configure: Box::new(configure),
        running,
        key_id: keys.current_id(),
        program: env::args_os().next().map(PathBuf::from).filter(|path| path.is_file()),
        quick_run: Mutex::default(),
        thorough_run: Mutex::default(),
    });
    Some(Arc::new(move |is_thorough| {
        let mut run = checker.current_run(is_thorough);
        Box::pin(async move {
            let finished = run.wait_for(Option::is_some).await.ok();
            let result = finished.and_then(|it| Some(it.as_ref()?.result.clone()));
            result.unwrap_or_else(|| Err("the thread that checks its settings has failed".into()))
        })
    }))
}

impl Checker {
    /// Starts a check unless there is one. It has its own thread, because a disk or a command may hang.
    fn current_run(self: &Arc<Self>, is_thorough: bool) -> Run {
        let slot = if is_thorough { &self.thorough_run } else { &self.quick_run };
        let mut slot = slot.lock();
        slot.take_if(|run| {
            let has_ended = run.has_changed().is_err();
            run.borrow().as_ref().map_or(has_ended, |it| it.valid_until <= Instant::now())
        });
        let start = || {
            let ((sender, run), this) = (watch::channel(None), self.clone());
            let _ = thread::Builder::new().name("start-check".into()).spawn(move || {
                let started = Instant::now();
                let result = this.check(is_thorough);
                let valid_until = Instant::now() + LIFETIME_FACTOR * started.elapsed();
                sender.send_replace(Some(Finished { result, valid_until }));
            });
            run
        };
        slot.get_or_insert_with(start).clone()
    }

    fn check(&self, is_thorough: bool) -> Result<NextStart, String> {
        self.program.iter().try_for_each(|path| check_access(path, Access::EXEC_OK))?;
        let (settings, next) = (self.configure)()?;
        self.check_addresses(&settings)?;
        check_peer_address(&self.running, &settings)?;
        let config = settings.config;
        self.check_directories(&config)?;
        // A key service may bill or audit each call.
        if is_thorough || config.encryption_key_command.is_none() {
            self.check_keys(&config)?;
        }
        if is_thorough || config.backup_to != self.running.config.backup_to {
            backup_options(&config, "")?;
        }
        Ok(next)
    }

    fn check_directories(&self, config: &Config) -> Result<(), String> {
        let (running, log_dir) = (&self.running.config, config.storage.log_dir.as_deref());
        if config.node_id != running.node_id {
            return Err(format!(
                "node_id is now {}, but its data belongs to {}",
                config.node_id, running.node_id
            ));
        }
        let running_log = running.data_dir.join("log");
        let pairs = [
            ("data_dir", Some(&*config.data_dir), &running.data_dir),
            ("storage.log_dir", log_dir, &running_log),
        ];
        for (setting, path, in_use) in pairs {
            let Some(path) = path else { continue };
            let is_unchanged = Some(path) == running.storage.log_dir.as_deref()
                || path.canonicalize().is_ok_and(|path| in_use.canonicalize().ok() == Some(path));
            if !is_unchanged {
                return Err(format!(
                    "{setting} is now {}, where its files are not",
                    path.display()
                ));
            }
            check_access(path, Access::READ_OK | Access::WRITE_OK)?;
        }
        let eventual = config.eventual.then(|| running.data_dir.join(EVENTUAL_DIR));
        let directories = [running.data_dir.clone(), running_log].into_iter().chain(eventual);
        directories.filter(|it| it.is_dir()).try_for_each(|it| check_files(&it))
    }

    /// Binds the addresses that have changed.
    fn check_addresses(&self, next: &Settings) -> Result<(), String> {
        let is_released =
            |port| self.running.addresses().any(|old| old.port == port && !next.listens_on(old));
        for (setting, address) in next.listeners.iter().filter(|it| !self.running.listens_on(&it.1))
        {
            let port = if is_released(address.port) { 0 } else { address.port };
            bind(setting, &HostPort { port, ..address.clone() })?;
        }
        let advertised = next.config.raft_advertise();
        if is_released(advertised.port) && next.addresses().all(|it| it.port != advertised.port) {
            return Err(format!(
                "it would still advertise {advertised} to its peers, but no longer listen on that port"
            ));
        }
        Ok(())
    }

    fn check_keys(&self, config: &Config) -> Result<(), String> {
        let keys = KeySource::of_node(config).load().map_err(|error| error.to_string())?;
        if let Some(id) = self.key_id.filter(|id| !keys.contains(*id)) {
            return Err(format!(
                "its files are encrypted with key {id}, which is no longer among its keys; add it again"
            ));
        }
        let needed = fs::metadata(config.data_dir.join(kv::FILE)).map_or(0, |file| file.len());
        let free = statvfs(&config.data_dir)
            .map_or(u64::MAX, |it| it.f_bavail.saturating_mul(it.f_frsize));
        if keys.current_id() != self.key_id && free <= needed {
            return Err(format!(
                "changing the encryption key needs {} of free space",
                ByteSize(needed)
            ));
        }
        Ok(())
    }
}

/// Checks that a start could open the files that the running node holds open. That notices missing ones itself.
fn check_files(directory: &Path) -> Result<(), String> {
    let describe = |error| format!("cannot list {}: {error}", directory.display());
    for entry in fs::read_dir(directory).map_err(describe)? {
        let path = entry.map_err(describe)?.path();
        if path.ends_with(Marker::SUPERSEDED.name()) {
            return Err(format!("{} exists", path.display()));
        }
        let kind = path.file_name().and_then(|name| NodeFile::from_name(name.to_str()?));
        // A segment may have been purged since the listing.
        if kind.is_some_and(NodeFile::is_opened_at_start)
            && let Err(error) = check_access(&path, Access::READ_OK | Access::WRITE_OK)
            && path.exists()
        {
            return Err(error);
        }
    }
    Ok(())
}

/// Checks that the peers would reach the node after a change of its addresses. An address that is forwarded cannot be judged.
fn check_peer_address(running: &Settings, next: &Settings) -> Result<(), String> {
    let advertised = next.config.raft_advertise();
    if advertised == running.config.raft_advertise() && next.listeners == running.listeners {
        return Ok(());
    }
    let (before, after) = (resolve(&running.config.raft_advertise()), resolve(&advertised));
    let is_loopback = |addresses: &[SocketAddr]| addresses.iter().all(|it| it.ip().is_loopback());
    let problem = if after.is_empty() {
        "that name does not resolve"
    } else if is_loopback(&after) && !is_loopback(&before) {
        "only its own machine can reach that"
    } else if running.accepts_at(&before) && !next.accepts_at(&after) {
        "it would not listen there"
    } else {
        return Ok(());
    };
    Err(format!("it would advertise {advertised} to its peers, but {problem}"))
}

fn resolve(address: &HostPort) -> Vec<SocketAddr> {
    address.to_string().to_socket_addrs().into_iter().flatten().collect()
}

pub fn check_access(path: &Path, mode: Access) -> Result<(), String> {
    access(path, mode).map_err(|error| format!("cannot use {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use conure_node::actors::node::Secret;
    use conure_node::actors::peer::net::NoNetwork;

    use super::*;

    #[test]
    fn changed_peer_address_must_lead_to_the_node() {
        let settings = |[listen, advertised]: [&str; 2]| {
            let (raft_addr, raft_advertise_addr) =
                (listen.parse().unwrap(), advertised.parse().ok());
            Settings::of(Config { raft_addr, raft_advertise_addr, ..Config::default() })
        };
        let (direct, forwarded) = (["127.0.0.1:7001"; 2], ["0.0.0.0:7001", "192.0.2.1:7001"]);
        for (running, next, is_reached) in [
            (direct, ["127.0.0.1:7002"; 2], true),
            (direct, ["0.0.0.0:7001", "127.0.0.1:7001"], true),
            (direct, ["127.0.0.2:7001", "127.0.0.1:7001"], false),
            (direct, ["127.0.0.1:7001", "127.0.0.1:8081"], false),
            (forwarded, ["0.0.0.0:7001", "192.0.2.2:7001"], true),
            (forwarded, direct, false),
        ] {
            assert_eq!(
                check_peer_address(&settings(running), &settings(next)).is_ok(),
                is_reached,
                "{next:?}"
            );
        }
    }

    #[tokio::test]
    async fn port_in_use_is_available_only_if_the_node_gives_it_up() {
        let (directory, socket) =
            (tempfile::tempdir().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
        let used: HostPort = socket.local_addr().unwrap().to_string().parse().unwrap();
        let wildcard = HostPort { host: "0.0.0.0".into(), ..used.clone() };
        let config = Config {
            data_dir: directory.path().into(),
            raft_addr: used.clone(),
            ..Config::default()
        };
        let check = async |addresses: &[&HostPort]| {
            let running =
                Settings { config: config.clone(), listeners: vec![("old", used.clone())] };
            let (config, listeners) =
                (config.clone(), Vec::from_iter(addresses.iter().map(|it| ("new", (*it).clone()))));
            let configure = move || {
                let settings = Settings { config: config.clone(), listeners: listeners.clone() };
                Ok((settings, NextStart::new(Secret::default(), Arc::new(NoNetwork))))
            };
            new(running, None, &Keyring::default(), configure).unwrap()(false).await.err()
        };
        assert_eq!(check(&[&wildcard]).await, None);
        assert!(check(&[&used, &wildcard]).await.unwrap().contains("cannot listen"));
        assert!(check(&[]).await.unwrap().contains("no longer listen"));
    }
}
