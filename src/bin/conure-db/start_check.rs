//! The check that a running node could start again. It repeats the steps of a start that change nothing, with the files as
//! they are now. It cannot see changes to the command line or the environment.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;
use std::{env, fs, thread};

use conuredb::actors::node::{NextStart, StartCheck};
use conuredb::config::{Config, HostPort};
use conuredb::storage::encryption::{KeyId, Keyring};
use conuredb::storage::kv;
use rustix::fs::{Access, access, statvfs};
use tokio::sync::watch;

use crate::keys::KeySource;
use crate::listen::bind;
use crate::offline::format_size;
use crate::options::backup_options;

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
        let mut slot = slot.lock().unwrap_or_else(PoisonError::into_inner);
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
        Ok(())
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
                format_size(needed)
            ));
        }
        Ok(())
    }
}

pub fn check_access(path: &Path, mode: Access) -> Result<(), String> {
    access(path, mode).map_err(|error| format!("cannot use {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use conuredb::actors::node::Secret;
    use conuredb::actors::peer::net::NoNetwork;

    use super::*;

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
