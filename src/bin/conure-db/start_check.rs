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
type Configure = dyn Fn() -> Result<(Config, NextStart), String> + Send + Sync;

/// A check that runs or has finished.
type Run = watch::Receiver<Option<Finished>>;

struct Finished {
    result: Result<NextStart, String>,
    valid_until: Instant,
}

struct Checker {
    configure: Box<Configure>,
    running: Config,
    key_id: Option<KeyId>,
    /// The program, if it was started by its path.
    program: Option<PathBuf>,
    quick_run: Mutex<Option<Run>>,
    thorough_run: Mutex<Option<Run>>,
}

/// Returns the check for a node that starts with `config`, unless it reads from a pipe, which cannot be read twice.
pub fn new(
    config: &Config,
    config_file: Option<&Path>,
    keys: &Keyring,
    configure: impl Fn() -> Result<(Config, NextStart), String> + Send + Sync + 'static,
) -> Option<StartCheck> {
    let secrets = [
        &config.cluster_secret_file,
        &config.former_cluster_secret_file,
        &config.admin_token_file,
        &config.encryption_key_file,
    ];
    let mut files = secrets.into_iter().filter_map(Option::as_deref).chain(config_file);
    if files.any(|path| path.exists() && !path.is_file()) {
        return None;
    }
    let checker = Arc::new(Checker {
        configure: Box::new(configure),
        running: config.clone(),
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
        let (config, next) = (self.configure)()?;
        self.check_directories(&config)?;
        self.check_addresses(&config)?;
        // A key service may bill or audit each call.
        if is_thorough || config.encryption_key_command.is_none() {
            self.check_keys(&config)?;
        }
        if is_thorough || config.backup_to != self.running.backup_to {
            backup_options(&config, "")?;
        }
        Ok(next)
    }

    fn check_directories(&self, config: &Config) -> Result<(), String> {
        let (running, log_dir) = (&self.running, config.storage.log_dir.as_deref());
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
    fn check_addresses(&self, config: &Config) -> Result<(), String> {
        let in_use = || listen_addresses(&self.running).map(|(_, address)| address);
        for (setting, address) in listen_addresses(config) {
            if in_use().all(|used| used != address) {
                let port =
                    if in_use().any(|used| used.port == address.port) { 0 } else { address.port };
                bind(setting, &HostPort { port, ..address.clone() })?;
            }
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

fn listen_addresses(config: &Config) -> impl Iterator<Item = (&'static str, &HostPort)> {
    let all = [
        ("raft_addr", Some(&config.raft_addr)),
        ("http_addr", Some(&config.http_addr)),
        ("https_addr", config.https_addr.as_ref()),
        ("bare_http_addr", config.bare_http_addr.as_ref()),
        ("etcd_addr", config.etcd_addr.as_ref()),
    ];
    all.into_iter().filter_map(|(setting, address)| Some((setting, address?)))
}

fn check_access(path: &Path, mode: Access) -> Result<(), String> {
    access(path, mode).map_err(|error| format!("cannot use {}: {error}", path.display()))
}
