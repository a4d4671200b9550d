//! The state of one system under test across rounds.
//!
//! The speed of a shared machine varies within a second, so a difference of one percent is visible only in short,
//! back-to-back rounds. To keep the gaps between rounds short, the clients keep their connections, and the keys are not
//! verified after every round.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::Instant;

use super::args::{ClusterArgs, Op, System};
use super::client::{Client, RunningSystem};
use super::error::ClusterError;
use super::guessers::PasswordGuessers;
use super::keys::Keys;
use super::probes::Probes;
use super::round;
use super::window::Measurement;
use crate::data::Rng;

/// The maximum idle time of a reused connection. A node may have closed an older one.
const MAX_IDLE_TIME: Duration = Duration::from_secs(2);

/// The minimum interval between verifications of the keys. They are also verified after the last round.
const VERIFY_INTERVAL: Duration = Duration::from_secs(3);

/// A running system with its keys and idle clients.
pub struct Contender {
    pub running: RunningSystem,
    keys: Rc<Keys>,
    rng: Rng,
    /// The clients of the previous round, and the time when it ended.
    idle_clients: Option<(Vec<Client>, Instant)>,
    last_verified: Instant,
}

impl Contender {
    /// Starts the system's nodes in `dir`, and loads the keys if the workload reads them or needs cold data.
    pub async fn start(
        system: System,
        args: &ClusterArgs,
        dir: &Path,
    ) -> Result<Contender, ClusterError> {
        eprintln!("starting {system}");
        let running = RunningSystem::start(system, args, dir).await?;
        let started_empty = args.target.is_empty() || system != System::Conure;
        let keys = Keys::new(args.keys, args.value_bytes, args.run.seed, started_empty);
        let keys = Rc::new(keys.with_samples(args.values.clone()));
        let mut rng = Rng::new(args.run.seed, 0);
        if args.op.reads() || args.delays.read_ms.is_some() {
            eprintln!("{system}: loading {} keys", args.keys);
            round::load(&running, &keys).await?;
        }
        if args.op == Op::GetStale {
            // Linearizable reads at every node ensure that all nodes have applied the loaded keys.
            round::verify(&running, &keys, &mut rng).await?;
        }
        Ok(Contender { running, keys, rng, idle_clients: None, last_verified: Instant::now() })
    }

    /// Runs a round at this arrival rate, or in a closed loop.
    pub async fn round(
        &mut self,
        args: &ClusterArgs,
        number: u32,
        rate: Option<f64>,
    ) -> Result<Measurement, ClusterError> {
        let (running, keys) = (&self.running, &self.keys);
        let clients =
            match self.idle_clients.take().filter(|(_, since)| since.elapsed() < MAX_IDLE_TIME) {
                Some((clients, _)) => clients,
                None => running.clients(args.clients as usize, args.spread()).await?,
            };
        let guessers = match running.system {
            System::AuthUnderPasswordGuessing => {
                Some(PasswordGuessers::start(&running.addresses()[0]).await?)
            }
            _ => None,
        };
        let load = round::run_with(clients, running, keys, args, number, rate);
        let (measurement, clients) = match args.delays.read_ms {
            None => load.await?,
            Some(_) => {
                let mut probes = Probes::connect(running).await?;
                let (measurement, clients) = tokio::select! {
                    finished = load => finished?,
                    error = probes.run(running) => return Err(error),
                };
                let (cached_get_p50_us, livez_p50_us) = probes.medians();
                (Measurement { cached_get_p50_us, livez_p50_us, ..measurement }, clients)
            }
        };
        guessers.map_or(Ok(()), PasswordGuessers::finish)?;
        self.idle_clients = args.rest.is_none().then(|| (clients, Instant::now()));
        if self.last_verified.elapsed() >= VERIFY_INTERVAL || number + 1 == args.rounds {
            round::verify(running, keys, &mut self.rng).await?;
            self.last_verified = Instant::now();
        }
        Ok(measurement)
    }
}
