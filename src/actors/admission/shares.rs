//! The amounts of a resource that users and their connections hold, and the rule for who is refused when it runs out.
//!
//! Each resource has a reserve that heavy clients cannot use. A user is *light* if it holds nothing yet, or at most half as much as
//! the average user, and a connection if it holds at most half as much as the average connection of its user. A light user may use the
//! whole reserve. A light connection of a heavy user may use half of it, so that more connections gain a user little.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{IpAddr, SocketAddr};

/// A connection of a client. The default stands for requests from this process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(pub u64);

impl From<SocketAddr> for ConnectionId {
    fn from(address: SocketAddr) -> ConnectionId {
        let host = match address.ip() {
            IpAddr::V4(ip) => u64::from(ip.to_bits()),
            IpAddr::V6(ip) => hash(ip),
        };
        ConnectionId(host << u16::BITS | u64::from(address.port()))
    }
}

/// The holder of a share: a connection of a user. All clients of a store without users count as one user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientId {
    pub(super) user: u64,
    pub(super) connection: u64,
}

impl ClientId {
    pub fn new(user: Option<&str>, ConnectionId(connection): ConnectionId) -> ClientId {
        ClientId { user: user.map_or(0, hash), connection }
    }

    /// Returns the number that all connections of the user have in common.
    pub fn user(self) -> u64 {
        self.user
    }

    pub fn connection(self) -> u64 {
        self.connection
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[derive(Default)]
pub struct Shares {
    total: u64,
    users: BTreeMap<u64, UserShare>,
}

#[derive(Default)]
struct UserShare {
    total: u64,
    connections: BTreeMap<u64, u64>,
}

impl Shares {
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Adds a positive amount to a client's share.
    pub fn add(&mut self, client: ClientId, amount: u64) {
        let user = self.users.entry(client.user).or_default();
        *user.connections.entry(client.connection).or_default() += amount;
        user.total += amount;
        self.total += amount;
    }

    /// Removes an amount that was added.
    pub fn remove(&mut self, client: ClientId, amount: u64) {
        let Entry::Occupied(mut user) = self.users.entry(client.user) else { return };
        if let Entry::Occupied(mut held) = user.get_mut().connections.entry(client.connection) {
            *held.get_mut() -= amount;
            if *held.get() == 0 {
                held.remove();
            }
        }
        user.get_mut().total -= amount;
        self.total -= amount;
        if user.get().total == 0 {
            user.remove();
        }
    }

    /// Returns the part of `reserve` that is open to a client that asks for `amount` more.
    pub fn reserve_for(&self, client: ClientId, amount: u64, reserve: usize) -> usize {
        let is_light = |held: u64, total: u64, holders: usize| {
            holders > 0 && held + amount <= total / holders as u64 / 2
        };
        let user = self.users.get(&client.user);
        if user.map_or(self.total > 0, |user| is_light(user.total, self.total, self.users.len())) {
            return reserve;
        }
        let has_light_connection = user.is_some_and(|user| {
            let held = user.connections.get(&client.connection).copied().unwrap_or(0);
            is_light(held, user.total, user.connections.len())
        });
        if has_light_connection { reserve / 2 } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(user: &str, connection: u64) -> ClientId {
        ClientId::new(Some(user), ConnectionId(connection))
    }

    #[test]
    fn reserve_is_open_to_light_users_and_half_of_it_to_light_connections() {
        let mut shares = Shares::default();
        assert_eq!(shares.reserve_for(client("noisy", 0), 1, 8), 0);
        (0..10).for_each(|connection| shares.add(client("noisy", connection), 100));
        assert_eq!(shares.reserve_for(client("quiet", 10), 10_000, 8), 8);
        shares.add(client("quiet", 10), 200);
        assert_eq!(shares.reserve_for(client("quiet", 10), 100, 8), 8);
        assert_eq!(shares.reserve_for(client("quiet", 10), 101, 8), 0);
        shares.remove(client("quiet", 10), 200);
        assert_eq!(shares.reserve_for(client("noisy", 10), 50, 8), 4);
        assert_eq!(shares.reserve_for(client("noisy", 10), 100, 8), 0);
        assert_eq!(shares.reserve_for(client("noisy", 0), 1, 8), 0);
        (0..10).for_each(|connection| shares.remove(client("noisy", connection), 100));
        assert!(shares.total() == 0 && shares.users.is_empty());
    }
}
