//! Support for a program that starts a node: the report of its addresses, and a temporary node for tests.

use std::io::{self, IsTerminal, Write};
use std::{env, future, thread};

use conure_base::config::{Cli, Config, HostPort};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::sync::oneshot;

const TEMPORARY_DEFAULTS: [(&str, &str); 8] = [
    ("raft_addr", "127.0.0.1:0"),
    ("http_addr", "127.0.0.1:0"),
    ("etcd_addr", "127.0.0.1:0"),
    ("log_level", "warn"),
    // No store can know these ports.
    ("membership.listen_time", "0s"),
    ("audit", "none"),
    // A test may have left a request open.
    ("timeouts.shutdown", "0s"),
    // Parallel tests already use every core.
    ("workers", "2"),
];

/// The size of a temporary node's log segments. A node allocates four at its start, and containers often have a tmpfs of 64 MB.
/// It is below what the setting allows, so a large value gets a file of its own, for which no space is reserved.
const TEMPORARY_SEGMENT_BYTES: u64 = 1 << 20;

#[derive(clap::Args, Clone, Copy, Default, PartialEq)]
pub struct ParentFlags {
    /// Print the addresses as a line of JSON once the node serves them; port 0 in a listen address chooses a free one
    #[arg(long)]
    print_addresses: bool,

    /// Run a node for a test: use free local ports, print them, and ignore CONURE_* variables; exit and delete all data
    /// when standard input is closed
    #[arg(long)]
    pub temporary: bool,
}

impl ParentFlags {
    /// Reports the addresses if that was requested, and waits until the parent no longer needs the node.
    pub async fn report_and_wait(self, addresses: Value) {
        if self.temporary && !io::stdin().is_terminal() {
            // If the test's whole process group is killed, the node survives to delete its data. A session leader cannot leave.
            let _ = rustix::process::setpgid(None, None);
        }
        if (self.print_addresses || self.temporary)
            && let Err(error) = writeln!(io::stdout(), "{addresses}")
        {
            log::warn!("cannot print the addresses: {error}");
        }
        if !self.temporary {
            return future::pending().await;
        }
        // The system closes a pipe however its writer ends. A read in the runtime's pool would delay the exit after a signal.
        let (on_end, ended) = oneshot::channel();
        thread::spawn(move || on_end.send(io::copy(&mut io::stdin(), &mut io::sink())));
        let _ = ended.await;
        log::info!("standard input was closed");
    }
}

/// Returns the settings of a temporary node, and its data directory. The environment is ignored, because it may name the
/// seeds or the backup of a real cluster.
pub fn temporary_config(cli: &Cli) -> Result<(Config, TempDir), String> {
    let mut cli = cli.clone();
    cli.config.take_if(|path| env::var("CONURE_CONFIG").is_ok_and(|variable| variable == *path));
    cli.defaults.extend(TEMPORARY_DEFAULTS.map(|(key, value)| (key.into(), value.into())));
    let mut config = Config::load_with(&cli, []).map_err(|errors| errors.to_string())?;
    let is_set = |key: &&str| config.origins.contains_key(key);
    if let Some(key) = ["data_dir", "storage.log_dir"].into_iter().find(is_set) {
        return Err(format!(
            "--temporary keeps no data, so it cannot be combined with {key}; remove one of them"
        ));
    }
    if config.https_addr.is_some() && !is_set(&"https_addr") {
        config.https_addr = Some(HostPort { host: "127.0.0.1".into(), port: 0 });
    }
    if !is_set(&"storage.log_segment_bytes") {
        config.storage.log_segment_bytes = TEMPORARY_SEGMENT_BYTES;
    }
    let directory = TempDir::with_prefix("conure-temporary-").map_err(|error| {
        format!("cannot create a temporary directory: {error}; set TMPDIR to choose its location")
    })?;
    config.data_dir = directory.path().into();
    Ok((config, directory))
}

/// Returns the addresses at which this machine reaches the bound listeners of `config`.
pub fn addresses(config: &Config, serves_etcd: bool) -> Value {
    let local = |at: &HostPort| {
        if at.is_wildcard() { format!("127.0.0.1:{}", at.port) } else { at.to_string() }
    };
    let url = |at: Option<&HostPort>, has_tls: bool| {
        Some(format!("{}://{}", if has_tls { "https" } else { "http" }, local(at?)))
    };
    let etcd_has_tls = config.etcd_advertise().is_some_and(|url| url.is_https);
    json!({
        "http": url((!config.serves_only_bare()).then_some(&config.http_addr), false),
        "https": url(config.https_addr.as_ref(), true),
        "bare_http": url(config.bare_http_addr.as_ref(), config.client_cert_auth),
        "etcd": url(config.etcd_addr.as_ref().filter(|_| serves_etcd), etcd_has_tls && config.has_tls()),
        "raft": local(&config.raft_addr),
    })
}
