//! `conure-db demo`: runs a cluster inside this process for experiments, with a shell connected to it.
//!
//! ```text
//! cluster    the nodes, each on its own thread with its own actix system; kill and start
//! links      the network between them, which can be partitioned pair by pair
//! commands   additional shell commands: nodes, kill, start, partition, heal
//! replicas   those of `--kvs`: put-on, compare
//! forwarder  the port of the web console, which outlives any node
//! journal    the log file of all nodes
//! ```
//!
//! The nodes are the same as those that `conure-db` runs, with real files and real loopback sockets. The `kill` command
//! stops a node abruptly, as a crash would (see `actors::node`). On every exit except by SIGKILL, the demo removes its
//! data unless `--keep` is given.

mod cluster;
mod commands;
mod forwarder;
mod journal;
mod links;
mod replicas;

use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use conure_shell::shell::signals::signal;
use conure_shell::shell::{self, Shell, Vocabulary};
use conuredb::client::ClientOptions;
use conuredb::os::net;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::signal::unix::SignalKind;

use cluster::Cluster;
use commands::Commands;
use conure_storage::sync::Mutex;

/// Time for which the shell keeps trying to reach a node. All of them may have been killed.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout of a command. A write to a partitioned node waits for that node to time out (5 s) before another node is
/// tried.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

/// Offset that Unix shells add to a signal number to form the exit status.
const SIGNAL_EXIT_BASE: i32 = 128;

/// Run a local demo cluster, with a shell to kill and partition nodes
#[derive(clap::Args)]
pub struct Args {
    /// Number of nodes, 1 to 9
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=9))]
    nodes: u8,

    /// Local port that forwards to any running node, for clients and the console; 0 chooses a free one
    #[arg(long, default_value_t = 0)]
    port: u16,

    /// Shut the nodes down gracefully and keep their data on exit
    #[arg(long)]
    keep: bool,

    /// Generate certificates, and use TLS between nodes and for clients
    #[arg(long)]
    tls: bool,

    /// Run an eventually consistent store, in which both sides of a partition accept writes
    #[arg(long)]
    kvs: bool,

    /// Do not open a shell; run until Ctrl-C or SIGTERM
    #[arg(long)]
    no_shell: bool,

    /// Log filter of the nodes; the log file is next to their data
    #[arg(long, value_name = "FILTER", default_value = "info")]
    log_level: String,
}

pub fn run(args: &Args) -> ExitCode {
    match demo(args) {
        Ok(code) => code,
        Err(reason) => {
            eprintln!("conure-db: {reason}");
            ExitCode::FAILURE
        }
    }
}

fn demo(args: &Args) -> Result<ExitCode, String> {
    let failed = |what: &'static str| move |error: io::Error| format!("{what}: {error}");
    let listener = net::bind(&format!("127.0.0.1:{}", args.port)).map_err(|error| {
        format!("cannot listen on 127.0.0.1:{}: {error}; choose another --port", args.port)
    })?;
    let temp_dir = tempfile::Builder::new().prefix("conure-demo-").tempdir();
    let temp_dir = temp_dir.map_err(failed(
        "cannot create a temporary directory (set TMPDIR to choose its location)",
    ))?;
    let log_path = temp_dir.path().join("log");
    let log = journal::open(&log_path, &args.log_level).map_err(failed("cannot open the log"))?;
    let cluster =
        Cluster::new(args.nodes.into(), temp_dir.path(), log).map_err(failed("no free port"))?;
    let cluster =
        if args.tls { cluster.with_tls(&temp_dir.path().join("certs"))? } else { cluster };
    let cluster = Arc::new(if args.kvs { cluster.into_replicas() } else { cluster });
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = runtime.map_err(failed("cannot start threads"))?;

    let is_interactive = Arc::new(AtomicBool::new(false));
    let cleanup = Arc::new(Cleanup {
        cluster: cluster.clone(),
        temp_dir: Mutex::new(Some(temp_dir)),
        keep: args.keep,
    });
    runtime.spawn(exit_on_signal(cleanup.clone(), is_interactive.clone()));

    let result = runtime.block_on(start_all(&cluster)).and_then(|()| {
        let console = runtime.block_on(forwarder::start(listener, cluster.clone()));
        // Not on standard output, where scripts take each URL for a node's.
        eprintln!("console  {}", console.map_err(failed("cannot serve the console"))?);
        let summary = describe(&cluster, &log_path.display().to_string());
        match args.no_shell {
            true => {
                println!("{summary}");
                io::stdout().flush().map_err(failed("cannot write to standard output"))?;
                // A signal ends the process.
                runtime.block_on(std::future::pending::<()>());
                Ok(ExitCode::SUCCESS)
            }
            false => {
                eprintln!(
                    "{summary}\nDemo commands: nodes, kill ID, start ID, partition ID [ID], heal."
                );
                if args.kvs {
                    eprintln!("{}", replicas::TOUR);
                }
                is_interactive.store(shell::is_interactive(), Ordering::Relaxed);
                open_shell(&runtime, &cluster)
            }
        }
    });
    runtime.block_on(cleanup.run());
    result
}

async fn start_all(cluster: &Cluster) -> Result<(), String> {
    eprintln!("starting {} node(s)…", cluster.count());
    for number in 0..cluster.count() {
        cluster.start(number).await?;
    }
    cluster.wait_until_formed().await
}

/// Describes the nodes' URLs and directories and the path of the log.
fn describe(cluster: &Cluster, log: &str) -> String {
    let mut text = String::new();
    for number in 0..cluster.count() {
        let (name, url) = (cluster.name(number), cluster.url(number));
        text.push_str(&format!("{name}  {url}  {}\n", cluster.data_dir(number).display()));
    }
    text.push_str(&format!("log    {log}\n"));
    let ca = cluster.ca().map(|ca| format!("--cacert {} ", ca.display())).unwrap_or_default();
    text.push_str(&format!("try    curl {ca}{}/status", cluster.url(0)));
    text
}

fn open_shell(runtime: &Runtime, cluster: &Arc<Cluster>) -> Result<ExitCode, String> {
    let options = ClientOptions {
        patience: RECONNECT_TIMEOUT,
        timeout: COMMAND_TIMEOUT,
        ..ClientOptions::new(rand::random())
    };
    let client = cluster.client(options)?;
    let commands = Commands::new(cluster.clone(), client.clone());
    let vocabulary = Vocabulary { extra: Some(Arc::new(commands)) };
    let shell = Shell { runtime, client, output: None, vocabulary, random: rand::random };
    Ok(match shell::is_interactive() {
        true => shell.prompt(),
        false => shell.lines(false),
    })
}

/// Prints to standard error, ignoring errors: after a hangup the terminal is gone, and the demo must still shut down.
fn note(text: &str) {
    let _ = writeln!(io::stderr(), "{text}");
}

/// The cleanup that runs once, however the demo exits.
struct Cleanup {
    cluster: Arc<Cluster>,
    /// Taken by the first caller of `run`.
    temp_dir: Mutex<Option<TempDir>>,
    keep: bool,
}

impl Cleanup {
    /// Stops the nodes and removes their data, unless it is to be kept. If cleanup is already in progress, waits for
    /// the process to exit.
    async fn run(&self) {
        let temp_dir = self.temp_dir.lock().take();
        let Some(temp_dir) = temp_dir else { return std::future::pending().await };
        if self.keep {
            self.cluster.close_all().await;
            let path = temp_dir.keep();
            note(&format!(
                "the data was kept; check it with: conure-db check --data-dir {}/node1",
                path.display()
            ));
            return;
        }
        self.cluster.kill_all().await;
        let path = temp_dir.path().to_owned();
        if let Err(error) = temp_dir.close() {
            note(&format!("conure-db: failed to remove {}: {error}", path.display()));
        }
    }
}

/// Shuts the demo down on a signal. At the prompt, SIGINT is the terminal's Ctrl-C and only interrupts a command.
async fn exit_on_signal(cleanup: Arc<Cleanup>, is_interactive: Arc<AtomicBool>) {
    let listen = |kind: SignalKind| (signal(kind), kind.as_raw_value());
    let ((interrupt, int), (terminate, term), (hangup, hup)) = (
        listen(SignalKind::interrupt()),
        listen(SignalKind::terminate()),
        listen(SignalKind::hangup()),
    );
    let (Ok(mut interrupt), Ok(mut terminate), Ok(mut hangup)) = (interrupt, terminate, hangup)
    else {
        log::error!(
            "failed to install signal handlers; the data will not be removed if a signal ends the demo"
        );
        return;
    };
    let number = loop {
        let number = tokio::select! {
            _ = interrupt.recv() => int,
            _ = terminate.recv() => term,
            _ = hangup.recv() => hup,
        };
        if number != int || !is_interactive.load(Ordering::Relaxed) {
            break number;
        }
    };
    cleanup.run().await;
    shell::restore_terminal();
    std::process::exit(SIGNAL_EXIT_BASE + number);
}
