//! Name resolution that is independent of the timeouts of connections.
//!
//! If the first of two name servers is down, each lookup takes 5 s, which exceeds every connect timeout. Therefore:
//!
//! * A caller waits for the first lookup of a name before its connect timeout starts ([`Resolver::prepare`]).
//! * Each later connection looks the name up again, so that a host that has moved is found. If that is slow, the connection uses the
//!   last answer, and the lookup continues for the next one.
//! * A lookup that fails keeps the last addresses, as in RFC 8767. So does one that finds no such name, for a while: with
//!   `myhostname` in `nsswitch.conf`, that is how the C library reports an outage of the name servers.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::Duration;

use dns_lookup::{AddrInfoHints, LookupErrorKind, SockType};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// The time after which a lookup is slow. It fits into the shortest connect timeout, that of a probe of the leader.
const SLOW_LOOKUP: Duration = Duration::from_millis(250);

/// The time for which an answer is used without another lookup, so that a burst of connections needs only one.
const REUSE_PERIOD: Duration = Duration::from_millis(100);

/// The time for which the addresses of a name that seems not to exist stay in use. They may be given to another machine.
const MISSING_NAME_PERIOD: Duration = Duration::from_mins(5);

/// The number of names from which others than the newest are forgotten. It is far more than a cluster has members.
const MAX_NAMES: usize = 4_096;

/// A reserved name for which [`HttpResolver`] waits forever.
pub(crate) const NEVER_RESOLVED: &str = "timeout.conuredb.invalid";

/// The last answer for each name, and the lookups in progress.
pub struct Resolver {
    start_lookup: Box<dyn Fn(Lookup) + Send + Sync>,
    names: Mutex<BTreeMap<String, watch::Sender<Name>>>,
}

/// A lookup in progress. It must be finished, even if its callers have gone.
pub struct Lookup {
    host: String,
    name: watch::Sender<Name>,
}

/// The result of a lookup.
#[non_exhaustive]
pub enum Answer {
    /// The addresses, with any port.
    Found(Vec<SocketAddr>),
    /// The name does not exist, according to this message.
    Missing(String),
    /// No name server has answered, for this reason.
    Failed(String),
}

#[derive(Default)]
struct Name {
    answer: Option<Answer>,
    answered_at: Option<Instant>,
    /// The start of the lookup in progress.
    started_at: Option<Instant>,
    was_slow: bool,
    /// Since when the name seems not to exist, and the message that says so, while `answer` has its last addresses.
    missing: Option<(Instant, String)>,
}

impl Resolver {
    /// Creates a resolver. `start_lookup` must not block.
    pub fn new(start_lookup: impl Fn(Lookup) + Send + Sync + 'static) -> Resolver {
        Resolver { start_lookup: Box::new(start_lookup), names: Mutex::default() }
    }

    /// Returns the resolver of this process, which asks the operating system.
    pub fn system() -> &'static Resolver {
        static SYSTEM: LazyLock<Resolver> = LazyLock::new(|| Resolver::new(start_system_lookup));
        &SYSTEM
    }

    /// Starts the first lookup of `host`, and returns a future that waits for it. Does nothing for a known name or an IP address.
    pub fn prepare(&self, host: &str) -> impl Future<Output = ()> + use<> {
        let is_name = host.parse::<IpAddr>().is_err();
        let name = is_name.then(|| self.subscribe(host, |name| name.answer.is_none()));
        async move {
            if let Some(mut name) = name {
                drop(name.wait_for(|name| name.answer.is_some()).await);
            }
        }
    }

    /// Returns the addresses of `host` with `port`. After [`Resolver::prepare`], this takes at most 250 ms.
    ///
    /// # Errors
    ///
    /// If the name has not existed for five minutes, or no lookup of it has succeeded.
    pub async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        self.resolve_within(host, port, MISSING_NAME_PERIOD).await
    }

    /// Works like [`Resolver::resolve`], but never gives up the last addresses. The caller must verify whom it reaches.
    ///
    /// # Errors
    ///
    /// If no lookup of the name has succeeded.
    pub async fn resolve_peer(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        self.resolve_within(host, port, Duration::MAX).await
    }

    async fn resolve_within(
        &self,
        host: &str,
        port: u16,
        missing_name_period: Duration,
    ) -> io::Result<Vec<SocketAddr>> {
        if let Ok(ip) = host.parse() {
            return Ok(vec![SocketAddr::new(ip, port)]);
        }
        let is_due = |name: &Name| name.answered_at.is_none_or(|at| at.elapsed() >= REUSE_PERIOD);
        let mut name = self.subscribe(host, is_due);
        let Name { started_at, was_slow, .. } = *name.borrow();
        if let Some(started_at) = started_at.filter(|_| !was_slow) {
            let finished = name.wait_for(|name| name.started_at.is_none());
            drop(timeout_at(started_at + SLOW_LOOKUP, finished).await);
        }
        drop(name.wait_for(|name| name.answer.is_some()).await);
        let with_port = |mut address: SocketAddr| {
            address.set_port(port);
            address
        };
        let Name { answer, missing, .. } = &*name.borrow();
        if let Some((since, why)) = missing
            && since.elapsed() >= missing_name_period
        {
            return Err(io::Error::other(why.clone()));
        }
        match answer {
            Some(Answer::Found(addresses)) => {
                Ok(addresses.iter().copied().map(with_port).collect())
            }
            Some(Answer::Missing(why) | Answer::Failed(why)) => Err(io::Error::other(why.clone())),
            None => Err(io::Error::other("the lookup was abandoned")),
        }
    }

    /// Returns the state of a name. Starts a lookup if one `is_due`, and none is in progress.
    fn subscribe(&self, host: &str, is_due: impl Fn(&Name) -> bool) -> watch::Receiver<Name> {
        let mut names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
        let name = names.get(host).cloned().unwrap_or_else(|| {
            if names.len() >= MAX_NAMES {
                names.clear();
            }
            names.entry(host.to_owned()).or_default().clone()
        });
        drop(names);
        let is_starting = name.send_if_modified(|name| {
            let is_starting = name.started_at.is_none() && is_due(name);
            name.started_at = name.started_at.or(is_starting.then(Instant::now));
            is_starting
        });
        if is_starting {
            (self.start_lookup)(Lookup { host: host.to_owned(), name: name.clone() });
        }
        name.subscribe()
    }
}

impl Lookup {
    /// Records the result, and wakes the callers that wait for it.
    pub fn finish(self, answer: Answer) {
        self.name.send_modify(|name| {
            name.was_slow = name.started_at.take().is_some_and(|at| at.elapsed() >= SLOW_LOOKUP);
            name.answered_at = Some(Instant::now());
            match (&name.answer, answer) {
                (Some(Answer::Found(_)), Answer::Failed(_)) => {}
                (Some(Answer::Found(_)), Answer::Missing(why)) => {
                    name.missing.get_or_insert((Instant::now(), why));
                }
                (_, answer) => (name.answer, name.missing) = (Some(answer), None),
            }
        });
    }
}

/// Runs a lookup on a thread of its own. A runtime would wait for one of its blocking threads when it shuts down.
fn start_system_lookup(lookup: Lookup) {
    let spare = Lookup { host: String::new(), name: lookup.name.clone() };
    let thread = std::thread::Builder::new().name("lookup".into());
    let started = thread.spawn(move || {
        let answer = ask_system(&lookup.host);
        lookup.finish(answer);
    });
    if let Err(error) = started {
        spare.finish(Answer::Failed(format!("cannot start a thread for a name lookup: {error}")));
    }
}

fn ask_system(host: &str) -> Answer {
    let hints = AddrInfoHints { socktype: SockType::Stream.into(), ..AddrInfoHints::default() };
    match dns_lookup::getaddrinfo(Some(host), None, Some(hints)) {
        Ok(found) => Answer::Found(found.flatten().map(|info| info.sockaddr).collect()),
        Err(error) if matches!(error.kind(), LookupErrorKind::NoName | LookupErrorKind::NoData) => {
            Answer::Missing(error.to_string())
        }
        Err(error) => Answer::Failed(error.to_string()),
    }
}

/// The adapter through which reqwest uses [`Resolver::system`].
#[derive(Default)]
#[non_exhaustive]
pub struct HttpResolver;

impl reqwest::dns::Resolve for HttpResolver {
    fn resolve(&self, name: reqwest::dns::Name) -> reqwest::dns::Resolving {
        Box::pin(async move {
            if name.as_str() == NEVER_RESOLVED {
                return std::future::pending().await;
            }
            let addresses = Resolver::system().resolve(name.as_str(), 0).await?;
            Ok(Box::new(addresses.into_iter()) as reqwest::dns::Addrs)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use tokio::time::sleep;

    use super::*;

    fn found(last_octet: u8) -> Answer {
        Answer::Found(vec![SocketAddr::from(([10, 0, 0, last_octet], 0))])
    }

    /// Returns a resolver whose lookups take these milliseconds, and give these answers.
    fn scripted<const N: usize>(script: [(u64, Answer); N]) -> Resolver {
        let script = Mutex::new(VecDeque::from(script));
        Resolver::new(move |lookup| {
            let (ms, answer) = script.lock().unwrap().pop_front().expect("a lookup too many");
            tokio::spawn(async move {
                sleep(Duration::from_millis(ms)).await;
                lookup.finish(answer);
            });
        })
    }

    /// Returns the answer and the milliseconds that it took, and then lets any lookup finish.
    async fn resolve(resolver: &Resolver) -> (String, u128) {
        let started = Instant::now();
        let answer = resolver.resolve("node", 7).await;
        let text = answer.map_or_else(|error| error.to_string(), |all| all[0].to_string());
        let result = (text, started.elapsed().as_millis());
        sleep(Duration::from_mins(1)).await;
        result
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_first_slow_lookup_is_awaited() {
        let resolver = scripted([
            (5_000, found(1)),
            (5_000, found(2)),
            (10, found(3)),
            (10, found(4)),
            (5_000, found(5)),
        ]);
        for (last_octet, ms) in [(1, 5_000), (1, 0), (2, 0), (4, 10), (4, 250)] {
            assert_eq!(resolve(&resolver).await, (format!("10.0.0.{last_octet}:7"), ms));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn failure_keeps_the_addresses() {
        let failed = || (1, Answer::Failed("failed".into()));
        let resolver = scripted([failed(), (1, found(1)), failed(), failed()]);
        for expected in ["failed", "10.0.0.1:7", "10.0.0.1:7", "10.0.0.1:7"] {
            assert_eq!(resolve(&resolver).await.0, expected);
            sleep(MISSING_NAME_PERIOD).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn missing_name_keeps_its_addresses_for_a_while_and_for_peers() {
        let missing = || (1, Answer::Missing("no".into()));
        let resolver = scripted([(1, found(1)), missing(), missing(), missing(), (1, found(2))]);
        for _ in 0..2 {
            assert_eq!(resolve(&resolver).await.0, "10.0.0.1:7");
        }
        sleep(MISSING_NAME_PERIOD).await;
        assert_eq!(resolve(&resolver).await.0, "no");
        assert_eq!(resolver.resolve_peer("node", 7).await.unwrap()[0].to_string(), "10.0.0.1:7");
        sleep(REUSE_PERIOD).await;
        assert_eq!(resolve(&resolver).await.0, "10.0.0.2:7");
    }

    #[tokio::test(start_paused = true)]
    async fn callers_share_a_lookup_that_outlives_them() {
        let (resolver, started) = (scripted([(5_000, found(1))]), Instant::now());
        drop(resolver.prepare("node"));
        tokio::join!(resolver.prepare("node"), resolver.prepare("10.0.0.9"));
        assert_eq!(started.elapsed().as_secs(), 5);
        assert_eq!(resolve(&resolver).await, ("10.0.0.1:7".into(), 0));
        resolver.prepare("node").await;
    }

    #[tokio::test]
    async fn system_finds_localhost() {
        let addresses = Resolver::system().resolve("localhost", 7).await.unwrap();
        assert!(addresses[0].ip().is_loopback() && addresses[0].port() == 7, "{addresses:?}");
    }
}
