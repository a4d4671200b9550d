//! An in-memory network with delays, host failures and bad links.
//!
//! A connection is two pipes with a pump task per direction. A pump forwards each chunk after a random delay. While its
//! direction is cut it holds the data back, as TCP does with lost packets. When a host dies, its connections close on
//! both sides. A reset closes the connections between two hosts and drops the data in flight. Packet loss is modelled
//! as an extra delay of one TCP retransmission timeout. Between distant hosts, a delay line follows each pump.
//! If the bandwidth is limited, the pumps from one host to another take turns to send their packets.

mod host;
mod latency;
mod link_faults;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

pub use self::host::HostNetwork;
use self::latency::delay_line;
pub(crate) use self::link_faults::LinkFaults;
use conure_node::actors::peer::net::Stream;
use conuredb::env::Random;

/// Bytes a direction of a connection holds before its writer waits.
const PIPE_BYTES: usize = 64 * 1024;

/// The most that a pump forwards at a time on a link with a limited bandwidth.
const PACKET_BYTES: usize = 8 * 1024;

/// The largest packet that a link with a wrong MTU carries, and the size of the packets on a narrow link.
const MTU_BYTES: usize = 1_400;

/// The maximum number of connections waiting to be accepted.
const BACKLOG: usize = 64;

/// The longest delay of a chunk on a good link.
const MAX_DELAY: Duration = Duration::from_millis(8);

/// TCP's retransmission timeout (the minimum on Linux).
const RETRANSMIT_TIMEOUT: Duration = Duration::from_millis(200);

type Accepted = (Box<dyn Stream>, String);

/// A directed link: source host and destination host.
type Link = (String, String);

/// The delay and packet loss of a bad link.
#[derive(Clone, Copy, Default)]
pub struct LinkQuality {
    /// The maximum extra delay.
    pub delay: Duration,
    /// The chance that a transmission is lost, in thousandths.
    pub lost_per_mille: u64,
}

#[derive(Default)]
struct State {
    listeners: BTreeMap<String, mpsc::Sender<Accepted>>,
    cuts: BTreeSet<Link>,
    /// Links on which connections are refused, as by a rejecting firewall.
    refused: BTreeSet<Link>,
    /// Whether good links have no random delay.
    is_exact: bool,
    /// Paused hosts, which neither send nor receive.
    paused: BTreeSet<String>,
    /// The paused hosts whose kernel still accepts connections.
    hung: BTreeSet<String>,
    quality: BTreeMap<Link, LinkQuality>,
    /// The one-way latency between distant hosts. It is no fault, so it never heals.
    latencies: BTreeMap<Link, Duration>,
    /// The bytes per second of each link, if they are limited.
    bandwidth: Option<u32>,
    /// The same for single links, which heal.
    narrow: BTreeMap<Link, u32>,
    /// Links that hold back any chunk above [`MTU_BYTES`], and with it the rest of its connection.
    small_mtu: BTreeSet<Link>,
    /// The time that each lookup of a name takes.
    lookup_time: Duration,
    /// Whether a proxy accepts the connections for an address at which no node listens, and closes them.
    has_proxies: bool,
    /// The time at which each link will have sent the packets that wait for it.
    busy_until: BTreeMap<Link, Instant>,
    /// The number of times each host has died. A connection ends when either host's count changes.
    deaths: BTreeMap<String, u64>,
    /// The number of resets per sorted pair of hosts.
    resets: BTreeMap<Link, u64>,
}

/// The network between all hosts.
#[derive(Clone)]
pub struct SimNetwork {
    state: Arc<Mutex<State>>,
    /// Incremented on every change, to wake the blocked pumps.
    changes: Arc<watch::Sender<u64>>,
    random: Arc<dyn Random>,
}

/// One direction of a connection.
#[derive(Clone)]
struct Direction {
    link: Link,
    /// The death count of each host and the reset count of the pair, when the connection was opened. The connection
    /// ends when one of them changes.
    epoch: (u64, u64, u64),
}

impl State {
    fn death_count(&self, host: &str) -> u64 {
        self.deaths.get(host).copied().unwrap_or(0)
    }

    fn epoch(&self, (from, to): &Link) -> (u64, u64, u64) {
        let pair = if from < to { (from.clone(), to.clone()) } else { (to.clone(), from.clone()) };
        let resets = self.resets.get(&pair).copied().unwrap_or(0);
        (self.death_count(from), self.death_count(to), resets)
    }

    fn is_connected(&self, direction: &Direction) -> bool {
        self.epoch(&direction.link) == direction.epoch
    }

    fn is_open(&self, link: &Link) -> bool {
        !self.cuts.contains(link)
            && !self.paused.contains(&link.0)
            && !self.paused.contains(&link.1)
    }

    fn packet_bytes(&self, link: &Link) -> usize {
        match self.bandwidth {
            _ if self.narrow.contains_key(link) => MTU_BYTES,
            Some(_) => PACKET_BYTES,
            None => PIPE_BYTES,
        }
    }

    /// Returns whether `link` is closed only because the process at its far end hangs.
    fn leads_to_hung_host(&self, link: &Link) -> bool {
        let is_cut =
            self.cuts.contains(link) || self.cuts.contains(&(link.1.clone(), link.0.clone()));
        self.hung.contains(&link.1) && !self.paused.contains(&link.0) && !is_cut
    }
}

impl SimNetwork {
    pub fn new(random: Arc<dyn Random>) -> SimNetwork {
        let (state, changes) = (Arc::default(), Arc::new(watch::channel(0).0));
        SimNetwork { state, changes, random }
    }

    pub fn host(&self, host: &str) -> Arc<HostNetwork> {
        Arc::new(HostNetwork::new(self.clone(), host))
    }

    /// Removes the random delay of good links, for tests that count round trips.
    pub fn remove_jitter(&self) {
        self.lock().is_exact = true;
    }

    /// Closes all connections and listeners of a host.
    pub fn kill(&self, host: &str) {
        self.change(|state| {
            *state.deaths.entry(host.into()).or_default() += 1;
            state.paused.remove(host);
            state.hung.remove(host);
            state.listeners.retain(|address, _| host_of(address) != host);
        });
    }

    /// Cuts the direction from one host to another.
    pub fn cut(&self, from: &str, to: &str) {
        self.change(|state| {
            state.cuts.insert((from.into(), to.into()));
        });
    }

    /// Degrades the link between two hosts in both directions.
    pub fn degrade(&self, one: &str, other: &str, quality: LinkQuality) {
        self.change(|state| {
            for link in both_ways(one, other) {
                state.quality.insert(link, quality);
            }
        });
    }

    /// Adds `round_trip` to the round-trip time between two hosts, for connections that are opened from now on.
    pub fn set_round_trip(&self, one: &str, other: &str, round_trip: Duration) {
        let links = both_ways(one, other);
        self.lock().latencies.extend(links.map(|link| (link, round_trip / 2)));
    }

    /// Limits the bytes per second that each link carries in each direction, or removes that limit.
    pub fn set_bandwidth(&self, bytes_per_second: Option<u32>) {
        self.change(|state| state.bandwidth = bytes_per_second);
    }

    /// Limits the bytes per second between two hosts, until the links heal.
    pub fn narrow(&self, one: &str, other: &str, bytes_per_second: u32) {
        self.change(|state| {
            state.narrow.extend(both_ways(one, other).map(|it| (it, bytes_per_second)))
        });
    }

    /// Drops the large packets between two hosts, until the links heal.
    pub fn drop_large_packets(&self, one: &str, other: &str) {
        self.change(|state| state.small_mtu.extend(both_ways(one, other)));
    }

    pub fn set_lookup_time(&self, time: Duration) {
        self.lock().lookup_time = time;
    }

    /// Puts a TCP proxy in front of every node.
    pub fn add_proxies(&self) {
        self.lock().has_proxies = true;
    }

    /// Returns the longest round-trip time that was set between any two hosts.
    pub fn longest_round_trip(&self) -> Duration {
        self.lock().latencies.values().max().map_or(Duration::ZERO, |latency| *latency * 2)
    }

    /// Closes all connections between two hosts. New ones can be opened immediately.
    pub fn reset(&self, one: &str, other: &str) {
        let (low, high) = if one < other { (one, other) } else { (other, one) };
        self.change(|state| *state.resets.entry((low.into(), high.into())).or_default() += 1);
    }

    /// Closes all connections between two hosts, and refuses new ones until the links heal.
    pub fn refuse(&self, one: &str, other: &str) {
        self.reset(one, other);
        self.refuse_new(one, other);
    }

    /// Like [`Self::refuse`], but keeps the open connections, as a stateful firewall does.
    pub fn refuse_new(&self, one: &str, other: &str) {
        self.change(|state| {
            state.refused.extend(both_ways(one, other));
        });
    }

    /// Pauses or resumes a host. Data in flight waits.
    pub fn set_paused(&self, host: &str, is_paused: bool) {
        self.change(|state| {
            state.hung.remove(host);
            match is_paused {
                true => state.paused.insert(host.into()),
                false => state.paused.remove(host),
            };
        });
    }

    /// Pauses only the process of a host, which therefore still accepts connections, until [`Self::set_paused`].
    pub fn hang(&self, host: &str) {
        self.set_paused(host, true);
        self.lock().hung.insert(host.into());
    }

    pub(crate) fn is_paused(&self, host: &str) -> bool {
        self.lock().paused.contains(host)
    }

    pub(crate) fn is_cut(&self, from: &str, to: &str) -> bool {
        self.lock().cuts.iter().any(|link| link.0 == from && link.1 == to)
    }

    /// Returns whether two hosts can exchange data, however slowly.
    pub(crate) fn is_connected(&self, one: &str, other: &str) -> bool {
        let state = self.lock();
        [(one, other), (other, one)].iter().all(|(from, to)| {
            let link = (from.to_string(), to.to_string());
            !(state.cuts.contains(&link)
                || state.refused.contains(&link)
                || state.paused.contains(*from))
        })
    }

    /// Heals all links that are cut or degraded, or that refuse connections.
    pub fn heal(&self) {
        self.change(|state| {
            state.cuts.clear();
            state.refused.clear();
            state.quality.clear();
            state.narrow.clear();
            state.small_mtu.clear();
        });
    }

    /// Simulates the delivery of one message: waits for the link's delay, then until it is open. Returns `false` if the
    /// message was lost because a host died or the link was reset.
    pub async fn transmit(&self, from: &str, to: &str) -> bool {
        let direction = self.direction(from, to);
        sleep(self.delay(&direction.link) + self.latency(&direction.link)).await;
        self.wait_until_open(&direction).await
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.lock());
        self.changes.send_modify(|changes| *changes += 1);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("mutex poisoned")
    }

    fn direction(&self, from: &str, to: &str) -> Direction {
        let link = (from.to_string(), to.to_string());
        let epoch = self.lock().epoch(&link);
        Direction { link, epoch }
    }

    fn latency(&self, link: &Link) -> Duration {
        self.lock().latencies.get(link).copied().unwrap_or_default()
    }

    fn delay(&self, link: &Link) -> Duration {
        let quality = self.lock().quality.get(link).copied().unwrap_or_default();
        let jitter = if self.lock().is_exact { Duration::from_micros(1) } else { MAX_DELAY };
        let max_delay = jitter + quality.delay;
        let mut delay = Duration::from_micros(self.random.below(max_delay.as_micros() as u64));
        while quality.lost_per_mille > 0 && self.random.below(1000) < quality.lost_per_mille {
            delay += RETRANSMIT_TIMEOUT;
        }
        delay
    }

    /// Queues a packet for its link. Returns the time until it has been sent.
    fn transmission_time(&self, link: &Link, len_bytes: usize) -> Duration {
        let (mut state, now) = (self.lock(), Instant::now());
        let Some(bandwidth) = state.narrow.get(link).copied().or(state.bandwidth) else {
            return Duration::ZERO;
        };
        let busy_until = state.busy_until.entry(link.clone()).or_insert(now);
        *busy_until = now.max(*busy_until) + Duration::from_secs(len_bytes as u64) / bandwidth;
        *busy_until - now
    }

    /// Waits until the direction is open. Returns `false` if the connection was closed meanwhile.
    async fn wait_until_open(&self, direction: &Direction) -> bool {
        self.wait_until_open_for(direction, 0).await
    }

    async fn wait_until_open_for(&self, direction: &Direction, len_bytes: usize) -> bool {
        let mut changes = self.changes.subscribe();
        loop {
            {
                let state = self.lock();
                if !state.is_connected(direction) {
                    return false;
                }
                let fits = len_bytes <= MTU_BYTES || !state.small_mtu.contains(&direction.link);
                if fits && state.is_open(&direction.link) {
                    return true;
                }
            }
            if changes.changed().await.is_err() {
                return false;
            }
        }
    }

    /// Carries bytes one way until either end closes or the connection ends.
    async fn pump(
        self,
        mut reader: ReadHalf<DuplexStream>,
        mut writer: WriteHalf<DuplexStream>,
        direction: Direction,
    ) {
        let mut buffer = vec![0; PIPE_BYTES];
        let mut changes = self.changes.subscribe();
        loop {
            let max_bytes = self.lock().packet_bytes(&direction.link);
            let read = tokio::select! {
                biased;
                _ = changes.changed() => {
                    if !self.lock().is_connected(&direction) { break }
                    continue;
                }
                read = reader.read(&mut buffer[..max_bytes]) => read,
            };
            let Ok(read @ 1..) = read else { break };
            let transmission_time = self.transmission_time(&direction.link, read);
            sleep(self.delay(&direction.link).max(transmission_time)).await;
            if !self.wait_until_open_for(&direction, read).await
                || writer.write_all(&buffer[..read]).await.is_err()
            {
                break;
            }
        }
        let _ = writer.shutdown().await;
    }
}

fn both_ways(one: &str, other: &str) -> [Link; 2] {
    [(one.into(), other.into()), (other.into(), one.into())]
}

fn host_of(address: &str) -> &str {
    address.split(':').next().unwrap_or(address)
}

impl SimNetwork {
    /// Delivers a connection request to `address`, and returns the response as it leaves that host.
    async fn request_connection(&self, from: String, address: &str) -> io::Result<Box<dyn Stream>> {
        let outbound = self.direction(&from, host_of(address));
        let inbound = self.direction(host_of(address), &from);
        let latency = self.latency(&outbound.link);
        sleep(self.delay(&outbound.link) + latency).await;
        let is_hung = self.lock().leads_to_hung_host(&outbound.link);
        if !(is_hung
            || self.wait_until_open(&outbound).await && self.wait_until_open(&inbound).await)
        {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        if self.lock().refused.contains(&outbound.link) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let listener = self.lock().listeners.get(address).cloned();
        if listener.is_none() && self.lock().has_proxies {
            return Ok(Box::new(tokio::io::duplex(PIPE_BYTES).0));
        }
        let listener = listener.ok_or(io::Error::from(io::ErrorKind::ConnectionRefused))?;
        let (client, client_pump) = tokio::io::duplex(PIPE_BYTES);
        let (server, server_pump) = tokio::io::duplex(PIPE_BYTES);
        let (client_read, client_write) = tokio::io::split(client_pump);
        let (server_read, server_write) = tokio::io::split(server_pump);
        tokio::spawn(self.clone().pump(client_read, delay_line(server_write, latency), outbound));
        tokio::spawn(self.clone().pump(server_read, delay_line(client_write, latency), inbound));
        let server: Box<dyn Stream> = Box::new(server);
        let accepted = listener.send((server, from)).await;
        accepted.map_err(|_| io::Error::from(io::ErrorKind::ConnectionRefused))?;
        Ok(Box::new(client))
    }
}
