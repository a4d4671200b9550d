//! Detection of a server that has gone silent: its process hangs, or its machine is unreachable.
//!
//! A timeout cannot tell such a server from one that is waiting for an election, or has no events to send. While the client
//! waits for a server, it therefore probes `/livez`, to which a running server responds at once. If the probe times out,
//! the client moves on to another server. It never probes if it knows no other.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Client;

/// The time without a response before each probe, for a request and for a stream.
pub const REQUEST_PROBE_INTERVAL: Duration = Duration::from_secs(1);
pub const STREAM_PROBE_INTERVAL: Duration = Duration::from_secs(3);

/// The timeout of a probe. It allows for a new TLS connection on a slow link.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The maximum number of remembered probes, far more than a client has servers.
const MAX_PROBES: usize = 256;

/// The last probe of each server, so that many waiting requests do not each probe a server that is merely busy.
#[derive(Default)]
pub struct Probes(Mutex<BTreeMap<String, LastProbe>>);

enum LastProbe {
    Started(Instant),
    /// Every waiting request probes for itself, until a probe succeeds.
    TimedOut,
}

impl Probes {
    /// Returns whether the caller should probe `server` now.
    fn claim(&self, server: &str) -> bool {
        let last = self.lock();
        match last.get(server) {
            Some(LastProbe::TimedOut) => true,
            Some(LastProbe::Started(at)) if at.elapsed() < REQUEST_PROBE_INTERVAL => false,
            _ => {
                Probes::set(last, server, LastProbe::Started(Instant::now()));
                true
            }
        }
    }

    fn set(mut last: MutexGuard<'_, BTreeMap<String, LastProbe>>, server: &str, probe: LastProbe) {
        if last.len() >= MAX_PROBES {
            last.clear();
        }
        last.insert(server.to_owned(), probe);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, LastProbe>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Client {
    /// Waits for `response`, or returns the probe's error if `server` turns out to be silent. The next request then goes
    /// to another server.
    pub(super) async fn unless_silent<T>(
        &self,
        server: &str,
        probe_interval: Duration,
        response: impl Future<Output = T>,
    ) -> Result<T, reqwest::Error> {
        tokio::select! {
            biased;
            response = response => Ok(response),
            error = self.wait_for_silence(server, probe_interval) => Err(error),
        }
    }

    async fn wait_for_silence(&self, server: &str, probe_interval: Duration) -> reqwest::Error {
        let (servers, probes) = (&self.shared.servers, &self.shared.probes);
        loop {
            sleep(probe_interval).await;
            if servers.after(server) == server || !probes.claim(server) {
                continue;
            }
            let probe = self.shared.http.get(format!("{server}/livez")).timeout(PROBE_TIMEOUT);
            // Any response shows that the server runs, and so does a refusal: it may be completing its last requests.
            match Box::pin(probe.send()).await {
                Err(error) if error.is_timeout() => {
                    Probes::set(probes.lock(), server, LastProbe::TimedOut);
                    if servers.current() == server {
                        servers.set_current(&servers.after(server));
                    }
                    return error;
                }
                _ => Probes::set(probes.lock(), server, LastProbe::Started(Instant::now())),
            }
        }
    }
}
