//! The division of a process's memory into the budgets of a node.
//!
//! Some parts have a fixed size. Each other part gets a percentage of the rest, up to a size beyond which more is of no use.
//! What those maximums leave over goes to the cache, and then to the clients. Every limit that bounds memory is derived here
//! from its part.

use std::fmt;

use strum::{EnumCount, IntoStaticStr, VariantArray};

const KIB: usize = 1 << 10;
const MIB: u64 = 1 << 20;

/// The memory that is assumed if the real amount is unknown.
const ASSUMED_TOTAL_BYTES: u64 = 8 << 30;

/// The code that is in use, the stacks, and the heaps of idle threads.
const PROCESS_BYTES: u64 = 16 * MIB;

/// One computation of Argon2. Each store computes one at a time.
const LOGIN_BYTES: u64 = 19 * MIB;

/// The kernel gets one in this many bytes, for sockets, page tables and file writes on their way to the disk.
const KERNEL_DIVISOR: u64 = 16;

/// Dirty pages can make a cache exceed its size by half, but at most by this much.
const MAX_CACHE_EXCESS_BYTES: u64 = 320 * MIB;

/// The largest cache of an eventually consistent store that runs alongside a Raft node.
const MAX_COMPANION_CACHE_BYTES: u64 = 32 * MIB;

/// Larger bodies and responses always count in a budget.
pub const MAX_UNCOUNTED_BYTES: usize = 16 * KIB;

/// The smallest memory for a store, besides its largest values.
const MIN_STORE_BYTES: u64 = 128 * MIB;

/// The copies of the largest value that must fit in addition. Every budget admits one, however small it is.
const LARGEST_VALUE_COPIES: u64 = 16;

/// A purpose for which memory is set aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq, EnumCount, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "snake_case")]
#[non_exhaustive]
pub enum Part {
    Process,
    Kernel,
    Logins,
    /// The page cache, with its dirty pages.
    Cache,
    /// Connections, streams, watches and calls.
    Clients,
    /// The bodies of requests and of HTTP responses, and the requests that wait for those.
    Requests,
    /// The copies of writes in the log, in the queues to and from peers, and on their way to the store.
    Writes,
    /// The responses of the etcd API.
    Responses,
    /// The events that watchers have yet to receive.
    Events,
    /// Snapshots, backups and the replication of an eventually consistent store.
    Transfers,
}

/// The parts that grow with the memory until they reach a maximum: their percentage, and that maximum for one store.
const BOUNDED_PARTS: [(Part, u64, u64); 5] = [
    (Part::Requests, 14, 384 * MIB),
    (Part::Writes, 16, 512 * MIB),
    (Part::Responses, 8, 512 * MIB),
    (Part::Events, 7, 256 * MIB),
    (Part::Transfers, 5, 264 * MIB),
];

/// The percentage of the clients. The cache gets the remaining 20.
const CLIENTS_PERCENT: u64 = 30;

/// The settings that affect the division.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Demand {
    /// Whether an eventually consistent store runs alongside the node's own.
    pub has_companion: bool,
    /// The configured size of the cache.
    pub cache_bytes: Option<u64>,
    /// The size up to which the cache grows otherwise. The default is a quarter of the memory.
    pub max_cache_bytes: Option<u64>,
    /// The configured numbers of connections and watches, or 0.
    pub connections: usize,
    pub watches: usize,
    /// Whether those connections may be to the etcd API, and may use TLS.
    pub serves_etcd: bool,
    pub has_tls: bool,
}

/// The memory that one client takes while it is slow, apart from large bodies and events.
#[derive(Clone, Copy, Debug)]
pub struct ClientCosts {
    pub http_connection: usize,
    pub etcd_connection: usize,
    /// The addition for a connection with TLS.
    pub tls: usize,
    pub stream: usize,
    pub watch: usize,
    pub call: usize,
}

/// The budgets of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryPlan {
    total_bytes: u64,
    stores: u64,
    parts: [u64; Part::COUNT],
    cache_bytes: u64,
    buffer_bytes: usize,
}

impl MemoryPlan {
    /// Divides the memory that the process may use.
    pub fn new(total_bytes: Option<u64>, demand: Demand) -> MemoryPlan {
        let total_bytes = total_bytes.unwrap_or(ASSUMED_TOTAL_BYTES);
        let stores = 1 + u64::from(demand.has_companion);
        let parts = [0; Part::COUNT];
        let mut plan = MemoryPlan { total_bytes, stores, parts, cache_bytes: 0, buffer_bytes: 0 };
        plan.set(Part::Process, PROCESS_BYTES);
        plan.set(Part::Kernel, total_bytes / KERNEL_DIVISOR);
        plan.set(Part::Logins, stores * LOGIN_BYTES);
        // Far below the minimum, the node must still be able to work.
        let divisible = plan.unplanned_bytes().max(MIN_STORE_BYTES / 2);
        // A configured cache shrinks the other parts, but at most to half.
        let shared = demand.cache_bytes.map_or(divisible, |cache_bytes| {
            let others = divisible.saturating_sub(with_excess(cache_bytes));
            (others + others / 4).clamp(divisible / 2, divisible)
        });
        for (part, percent, max_bytes) in BOUNDED_PARTS {
            plan.set(part, (shared / 100 * percent).min(stores * max_bytes));
        }
        plan.set(Part::Clients, shared / 100 * CLIENTS_PERCENT);
        plan.size_cache(demand, divisible / 5);
        plan.size_clients(demand);
        plan
    }

    /// Returns the plan of a process whose memory is unknown, as if it had 8 GiB.
    pub fn assumed() -> MemoryPlan {
        MemoryPlan::new(None, Demand::default())
    }

    /// Gives the cache what is left, within its bounds.
    fn size_cache(&mut self, demand: Demand, min_part_bytes: u64) {
        let available = without_excess(self.unplanned_bytes().max(min_part_bytes));
        let companion_bytes = (self.stores - 1) * MAX_COMPANION_CACHE_BYTES.min(available / 3);
        let max_bytes = demand.max_cache_bytes.unwrap_or(self.total_bytes / 4);
        let default_bytes = (available - companion_bytes).min(max_bytes) / MIB * MIB;
        self.cache_bytes = demand.cache_bytes.unwrap_or(default_bytes);
        self.set(Part::Cache, with_excess(self.cache_bytes.saturating_add(companion_bytes)));
    }

    /// Gives the clients what is left, and at least what their configured limits need.
    fn size_clients(&mut self, demand: Demand) {
        let available = self.bytes(Part::Clients) + self.unplanned_bytes();
        // Larger buffers save system calls. They grow once there is room for the default of 10,000 connections.
        let buffer_bytes = (available as usize / 5 * 4 / 10_000).saturating_sub(8 * KIB) / 3;
        self.buffer_bytes = 1 << buffer_bytes.clamp(4 * KIB, 32 * KIB).ilog2();
        let costs = self.client_costs();
        let connection_bytes = if demand.serves_etcd { costs.etcd_connection } else { 0 }
            .max(costs.http_connection)
            + if demand.has_tls { costs.tls } else { 0 };
        let configured = (demand.connections.saturating_mul(connection_bytes))
            .saturating_add(demand.watches.saturating_mul(costs.watch));
        // Calls take a fifth of the part, and watches leave an eighth of the rest.
        self.set(Part::Clients, available.max((configured as u64 / 2).saturating_mul(3)));
    }

    fn set(&mut self, part: Part, len_bytes: u64) {
        self.parts[part as usize] = len_bytes;
    }

    fn unplanned_bytes(&self) -> u64 {
        self.total_bytes.saturating_sub(self.planned_bytes())
    }

    /// Returns the memory that the process may use.
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// Returns the sum of all parts. It exceeds the total only with very little memory, or because of explicit settings.
    pub fn planned_bytes(&self) -> u64 {
        self.parts.iter().fold(0, |sum, part| sum.saturating_add(*part))
    }

    pub fn bytes(&self, part: Part) -> u64 {
        self.parts[part as usize]
    }

    /// Returns the name and the size of each part.
    pub fn parts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        Part::VARIANTS.iter().map(|&part| (part.into(), self.bytes(part)))
    }

    /// Returns the least memory in which the budgets hold for values of up to `max_value_bytes`.
    pub fn minimum_bytes(&self, max_value_bytes: usize) -> u64 {
        self.stores * MIN_STORE_BYTES + LARGEST_VALUE_COPIES * max_value_bytes as u64
    }

    /// Returns a fraction of one store's share of a part.
    fn fraction(&self, part: Part, divisor: u64) -> usize {
        usize::try_from(self.bytes(part) / self.stores / divisor).unwrap_or(usize::MAX)
    }

    /// Returns the size of the node's page cache.
    pub fn cache_bytes(&self) -> usize {
        self.cache_bytes as usize
    }

    /// Returns the size of the page cache of an eventually consistent store that runs alongside the node's own.
    pub fn companion_cache_bytes(&self) -> usize {
        without_excess(self.bytes(Part::Cache)).saturating_sub(self.cache_bytes).max(MIB) as usize
    }

    /// Returns the limit on the bodies of requests and of HTTP responses.
    pub fn body_bytes(&self) -> usize {
        2 * self.waiting_bytes()
    }

    /// Returns the limit on what has arrived of the requests that wait for memory.
    pub fn waiting_bytes(&self) -> usize {
        self.fraction(Part::Requests, 3)
    }

    /// Returns the bytes of writes in flight at which the next one waits. Each has about four more copies.
    pub fn write_bytes(&self) -> usize {
        self.fraction(Part::Writes, 8)
    }

    /// Returns the limit on the requests in progress from one connection of a peer.
    pub fn peer_request_bytes(&self) -> usize {
        self.fraction(Part::Writes, 4).min(64 << 20)
    }

    /// Returns the limit on the entries that wait for the log's disk.
    pub fn log_backlog_bytes(&self) -> usize {
        self.fraction(Part::Writes, 2)
    }

    /// Returns the size of the pool for the responses of the etcd API. The rest is for small ones, and for one of any size.
    pub fn response_bytes(&self) -> usize {
        self.fraction(Part::Responses, 2)
    }

    /// Returns the size of the pool that only small responses of the etcd API may use.
    pub fn small_response_bytes(&self) -> usize {
        self.response_bytes() / 4
    }

    /// Returns the size of the largest result that is sorted. It takes one scan for each [`MemoryPlan::response_bytes`].
    pub fn sorted_result_bytes(&self) -> u64 {
        (self.total_bytes / 4).max(128 * MIB)
    }

    /// Returns the memory of the largest response that must be built whole, such as a list of leases: what the pools leave.
    pub fn buffered_response_bytes(&self) -> usize {
        self.fraction(Part::Responses, 1) - self.response_bytes() - self.small_response_bytes()
    }

    /// Returns how many large values may be read from the disk at once. They count as responses only afterwards.
    pub fn large_reads(&self, max_value_bytes: usize) -> usize {
        (self.response_bytes() / max_value_bytes.max(1)).max(1)
    }

    /// Returns the limit on the events of all watchers, with their encodings.
    pub fn event_bytes(&self) -> usize {
        self.fraction(Part::Events, 1)
    }

    /// Returns the limit on the replication requests from other members of an eventually consistent store.
    pub fn replication_bytes(&self) -> usize {
        self.fraction(Part::Transfers, 2)
    }

    /// Returns the size of one buffer of a snapshot, a backup or a restore.
    pub fn transfer_buffer_bytes(&self) -> usize {
        self.fraction(Part::Transfers, 4)
    }

    /// Returns the bytes that a connection collects for one write to its socket.
    pub fn buffer_bytes(&self) -> usize {
        self.buffer_bytes
    }

    /// Returns the bytes that an HTTP connection reads before it lets its request run.
    pub fn read_round_bytes(&self) -> usize {
        if self.buffer_bytes < 16 * KIB { self.buffer_bytes } else { 4 * self.buffer_bytes }
    }

    /// Returns the number of requests that an HTTP connection may have parsed and not yet answered.
    pub fn pipelined_requests(&self) -> usize {
        self.buffer_bytes / (4 * KIB)
    }

    /// Returns the size up to which a body is part of the cost of its connection or call.
    pub fn uncounted_body_bytes(&self) -> usize {
        self.buffer_bytes.min(MAX_UNCOUNTED_BYTES)
    }

    /// Returns the size up to which a batch of events is part of the cost of its client, and never waits for memory.
    pub fn small_batch_bytes(&self) -> usize {
        self.buffer_bytes / 2
    }

    /// Returns the size of the receive buffer of a client's socket until it grows. The kernel charges it to the process.
    pub fn socket_bytes(&self) -> usize {
        4 * self.buffer_bytes
    }

    /// Returns the limit on the growth of the sockets of all clients.
    pub fn socket_growth_bytes(&self) -> usize {
        usize::try_from(self.bytes(Part::Kernel) / 4 * 3).unwrap_or(usize::MAX)
    }

    /// Returns the limit on the growth of the sockets between nodes. They hold some of the copies of the writes.
    pub fn peer_socket_bytes(&self) -> usize {
        self.fraction(Part::Writes, 2)
    }

    /// Returns the limit on the connections, streams and watches of the process.
    pub fn client_bytes(&self) -> usize {
        usize::try_from(self.bytes(Part::Clients) / 5 * 4).unwrap_or(usize::MAX)
    }

    /// Returns the number of calls of the etcd API that may run or wait.
    pub fn calls(&self) -> usize {
        self.client_bytes() / 4 / self.client_costs().call
    }

    /// Returns the number of HTTP connections that fit if there are no other clients.
    pub fn connections(&self) -> usize {
        self.client_bytes() / self.client_costs().http_connection
    }

    /// Returns the number of watches that fit if they share a few streams.
    pub fn watches(&self) -> usize {
        self.client_bytes() / 8 * 7 / self.client_costs().watch
    }

    /// The figures are resident memory, measured with a thousand clients that read nothing.
    pub fn client_costs(&self) -> ClientCosts {
        ClientCosts {
            http_connection: 8 * KIB + 3 * self.buffer_bytes,
            etcd_connection: 32 * KIB + self.buffer_bytes,
            tls: 32 * KIB,
            // A stream that is not read holds two small responses, or two batches of them.
            stream: 12 * KIB + 2 * self.buffer_bytes.max(MAX_UNCOUNTED_BYTES),
            watch: 2 * KIB,
            call: 8 * KIB,
        }
    }
}

/// Returns the memory that a cache of this size may take.
fn with_excess(cache_bytes: u64) -> u64 {
    cache_bytes.saturating_add((cache_bytes / 2).min(MAX_CACHE_EXCESS_BYTES))
}

/// Returns the size of the cache that may take `part_bytes`.
fn without_excess(part_bytes: u64) -> u64 {
    part_bytes - part_bytes.div_ceil(3).min(MAX_CACHE_EXCESS_BYTES)
}

impl fmt::Display for MemoryPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = self.parts().map(|(name, len_bytes)| format!("{name} {}", len_bytes / MIB));
        write!(f, "{} MiB: {}", self.total_bytes / MIB, Vec::from_iter(parts).join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn plan(total_bytes: u64) -> MemoryPlan {
        MemoryPlan::new(Some(total_bytes), Demand::default())
    }

    #[test]
    fn parts_add_up_to_at_most_the_total() {
        for total_bytes in (192..200_000).step_by(61).map(|mib| mib * MIB) {
            for has_companion in [false, true] {
                for max_cache_bytes in [None, Some(total_bytes / 2)] {
                    let demand = Demand { has_companion, max_cache_bytes, ..Demand::default() };
                    let plan = MemoryPlan::new(Some(total_bytes), demand);
                    assert!(plan.planned_bytes() <= total_bytes, "{plan}");
                    let companion_bytes =
                        if has_companion { plan.companion_cache_bytes() } else { 0 };
                    let caches = with_excess((plan.cache_bytes() + companion_bytes) as u64);
                    assert!(caches <= plan.bytes(Part::Cache), "{plan}");
                }
            }
        }
    }

    #[test]
    fn large_machine_has_the_full_budgets() {
        let plan = plan(16 * GIB);
        let budgets = [plan.cache_bytes(), plan.body_bytes(), plan.response_bytes()];
        assert_eq!(budgets.map(|len_bytes| len_bytes >> 20), [4_096, 256, 256]);
        assert!(plan.connections() >= 65_536 && plan.watches() >= 2 << 20, "{plan}");
    }

    #[test]
    fn larger_buffers_never_cost_the_default_connections() {
        assert!((1_024..20_000).step_by(37).all(|mib| plan(mib * MIB).connections() >= 10_000));
    }

    #[test]
    fn default_values_need_256_mib() {
        assert_eq!(plan(GIB).minimum_bytes(8 << 20), 256 * MIB);
    }

    #[test]
    fn tiny_memory_leaves_no_budget_empty() {
        assert!(plan(16 * MIB).parts().all(|(_, len_bytes)| len_bytes >= MIB));
    }

    #[test]
    fn explicit_settings_win() {
        let with = |demand| MemoryPlan::new(Some(GIB), demand);
        let fitting = with(Demand { cache_bytes: Some(300 * MIB), ..Demand::default() });
        assert!(fitting.cache_bytes() == 300 << 20 && fitting.planned_bytes() <= GIB, "{fitting}");
        let excessive = with(Demand { cache_bytes: Some(GIB), ..Demand::default() });
        assert!(excessive.cache_bytes() == 1 << 30 && excessive.planned_bytes() > GIB);
        let few = Demand { connections: 1_000, serves_etcd: true, ..Demand::default() };
        assert!(MemoryPlan::new(Some(256 * MIB), few).planned_bytes() <= 256 * MIB);
        let crowded = with(Demand { connections: 50_000, watches: 1 << 20, ..Demand::default() });
        assert!(crowded.connections() >= 50_000 && crowded.watches() >= 1 << 20, "{crowded}");
    }

    #[test]
    fn all_responses_fit_into_their_part() {
        for plan in [256 * MIB, 1 << 30, 64 << 30].map(plan) {
            let sum = plan.response_bytes()
                + plan.small_response_bytes()
                + plan.buffered_response_bytes();
            assert!(sum as u64 <= plan.bytes(Part::Responses), "{plan}");
        }
    }
}
