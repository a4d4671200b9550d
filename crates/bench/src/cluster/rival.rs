//! One of the systems that take turns, from round to round.
//!
//! A shared machine changes its speed within a second. So a difference of a percent shows only in short rounds that follow each
//! other at once: their clients keep the connections, and the keys are not checked after each.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::Instant;

use super::args::{ClusterArgs, Op, System};
use super::client::{Client, Running};
use super::error::ClusterError;
use super::guessers::Guessers;
use super::keys::Keys;
use super::round;
use super::window::Figures;
use crate::data::Rng;

/// Connections that were idle for longer are not used again: a node may have closed them.
const KEPT_FOR: Duration = Duration::from_secs(2);

/// Keys are checked after a round that ends so long after the last check, and after the last round.
const CHECK_EVERY: Duration = Duration::from_secs(3);

/// See the module.
pub struct Rival {
    pub running: Running,
    keys: Rc<Keys>,
    rng: Rng,
    /// The clients of the last round, and when it ended.
    idle: Option<(Vec<Client>, Instant)>,
    checked: Instant,
}

impl Rival {
    /// Starts its nodes in `dir`, and loads the keys that are to be read.
    pub async fn start(
        system: System,
        args: &ClusterArgs,
        dir: &Path,
    ) -> Result<Rival, ClusterError> {
        eprintln!("starting {system}");
        let running = Running::start(system, args, dir).await?;
        let is_new = args.target.is_empty() || system != System::Conure;
        let keys = Rc::new(Keys::new(args.keys, args.value_bytes, args.run.seed, is_new));
        let mut rng = Rng::new(args.run.seed, 0);
        if args.op.reads() {
            eprintln!("{system}: loading {} keys", args.keys);
            round::load(&running, &keys).await?;
        }
        if args.op == Op::GetStale {
            // A linearizable read at every node: nothing is behind what was loaded any more.
            round::verify(&running, &keys, &mut rng).await?;
        }
        Ok(Rival { running, keys, rng, idle: None, checked: Instant::now() })
    }

    pub async fn round(
        &mut self,
        args: &ClusterArgs,
        number: u32,
    ) -> Result<Figures, ClusterError> {
        let (running, keys) = (&self.running, &self.keys);
        let clients = match self.idle.take().filter(|(_, since)| since.elapsed() < KEPT_FOR) {
            Some((clients, _)) => clients,
            None => running.clients(args.clients as usize, args.spread()).await?,
        };
        let guessers = match running.system {
            System::Guessed => Some(Guessers::begin(&running.addresses()[0]).await?),
            _ => None,
        };
        let (figures, clients) = round::run_with(clients, running, keys, args, number).await?;
        guessers.map_or(Ok(()), Guessers::end)?;
        self.idle = args.rest.is_none().then(|| (clients, Instant::now()));
        if self.checked.elapsed() >= CHECK_EVERY || number + 1 == args.rounds {
            round::verify(running, keys, &mut self.rng).await?;
            self.checked = Instant::now();
        }
        Ok(figures)
    }
}
