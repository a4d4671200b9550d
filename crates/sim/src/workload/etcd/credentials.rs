//! Credentials that are revoked while requests are in flight.
//!
//! Each round creates a user, starts puts, a range and watch streams as that user on random nodes, and revokes the
//! user's access meanwhile. Each request body is sent some time after its headers, so requests pass authentication
//! before the revocation and execute after it. A login with the old password races with a password change.
//!
//! Once the revocation is acknowledged, an admin writes a marker key. From the marker's revision on, the user must not
//! have written or seen anything, whichever node served the request and however far that node lagged.

use std::time::Duration;

use argon2::password_hash::PasswordHasher;
use argon2::{Argon2, Params};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::{join, join3, join5};
use tokio::time::{Instant, sleep, timeout};

use super::streams::event_revision;
use super::{RANGE, WATCH, prefix_bounds};
use crate::client::{self, ADMIN_USER, key_of};
use crate::group::Observer;
use crate::grpc::{Call, Caller, DEFAULT_WINDOW_BYTES};
use crate::history::ValueId;
use crate::timeline::Timeline;
use crate::values;
use crate::workload::Workload;
use crate::workload::verdict::revisions_by_value;
use crate::world::etcd::TOKEN_IDLE_TIME;
use conuredb::api::access::Role;
use conuredb::etcd::proto::{
    AuthenticateRequest, AuthenticateResponse, PutResponse, RangeRequest, RangeResponse,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use conuredb::types::{ADMIN, AccessChange, Outcome, Revision, hash_of};

/// Watches per round, on two streams.
pub(super) const WATCHES: usize = 2 * WATCHES_PER_STREAM;
const WATCHES_PER_STREAM: usize = 2;

const PUT: &str = "/etcdserverpb.KV/Put";
const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";

/// The users' role, and the keys that it may read and write.
const ROLE: &str = "secrets";
const PREFIX: &str = "secret/";

const OLD_PASSWORD: &str = "old password";
const NEW_PASSWORD: &str = "new password";

/// The time that a round waits for a lagging node to cancel its watches.
const WATCH_TIMEOUT: Duration = Duration::from_millis(2_500);

/// The ways to lose access.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RevocationKind {
    TokenRevoked,
    PasswordChanged,
    RoleRevoked,
    UserRemoved,
}

/// An acknowledged revocation, and the writes that its user attempted.
pub(super) struct Revocation {
    user: String,
    kind: RevocationKind,
    /// The revision of the marker, which was written after the revocation.
    marker: Revision,
    /// The values that the user tried to put.
    puts: Vec<ValueId>,
}

impl Workload {
    pub(super) async fn run_revocations(&self) {
        if !self.options.has_users {
            return;
        }
        sleep(self.duration_below(1_000)).await;
        let (mut has_role, mut round) = (false, 0);
        while !self.is_stopped() {
            has_role = has_role || self.create_admin_and_role().await;
            if has_role {
                round += 1;
                self.revoke_in_flight(round).await;
            }
            sleep(self.duration_below(400)).await;
        }
    }

    async fn create_admin_and_role(&self) -> bool {
        let (read, write) = (vec![PREFIX.to_owned()], vec![PREFIX.to_owned()]);
        let role = Role { read, write, ..Role::default() };
        self.change_access(set_user(ADMIN_USER, Some(&[ADMIN]), None)).await
            && self.change_access(AccessChange::SetRole { name: ROLE.to_owned(), role }).await
    }

    /// Runs one round. It is abandoned if a change is not acknowledged, since that change might still be applied later.
    async fn revoke_in_flight(&self, round: u32) {
        let (user, token) = (format!("user{round}"), format!("token{round}"));
        if !self.change_access(set_user(&user, Some(&[ROLE]), Some(OLD_PASSWORD))).await
            || !self.add_token(&user, &token).await
        {
            return;
        }
        let kinds = [
            RevocationKind::TokenRevoked,
            RevocationKind::PasswordChanged,
            RevocationKind::RoleRevoked,
            RevocationKind::UserRemoved,
        ];
        let kind = kinds[self.below(kinds.len())];
        let caller = |authorization| Caller { authorization, host: round as u8 };
        let by_token = caller(format!("Bearer {token}"));
        let bearer = |token| caller(format!("Bearer {token}"));
        let second_caller = if kind == RevocationKind::TokenRevoked {
            by_token.clone()
        } else if kind == RevocationKind::PasswordChanged && self.below(2) == 0 {
            caller(format!("Basic {}", STANDARD.encode(format!("{user}:{OLD_PASSWORD}"))))
        } else {
            self.log_in(&user, &by_token).await.map_or(by_token.clone(), bearer)
        };
        if second_caller.authorization.contains("conure_") && self.below(2) == 0 {
            self.keep_using(&second_caller).await;
        }
        let revoke_after = Duration::from_millis(40) + self.duration_below(150);
        let revoke = async {
            sleep(revoke_after).await;
            self.revoke(kind, &user, &token).await
        };
        let log_in = async {
            if kind != RevocationKind::PasswordChanged {
                return None;
            }
            sleep(revoke_after - self.duration_below(30)).await;
            self.findings.record_coverage("login_during_password_change");
            self.log_in(&user, &by_token).await
        };
        let put = |caller| self.put_as(caller, self.duration_below(500));
        let (marker, new_token, (one, other), read, watched) = join5(
            revoke,
            log_in,
            join(put(&by_token), put(&second_caller)),
            self.read_as(&second_caller),
            join(self.watch_as(&by_token), self.watch_as(&second_caller)),
        )
        .await;
        let Some(marker) = marker else { return };

        let by_login = new_token.map_or(second_caller.clone(), bearer);
        let put = |caller| self.put_as(caller, Duration::ZERO);
        let (third, fourth, read_again) =
            join3(put(&by_token), put(&by_login), self.read_as(&by_login)).await;
        let seen = [("read", read.max(read_again)), ("watched", watched.0.max(watched.1))];
        for (verb, revision) in seen.into_iter().filter(|(_, revision)| *revision >= marker) {
            self.violation(format!("{user} {verb} revision {revision} after {kind:?} at {marker}"));
        }
        self.findings.record_coverage(kind.name());
        let revocation = Revocation { user, kind, marker, puts: vec![one, other, third, fourth] };
        self.state.borrow_mut().etcd.revocations.push(revocation);
    }

    /// Uses the token of a login at random nodes, until it is valid only if it was extended.
    async fn keep_using(&self, caller: &Caller) {
        let first_expiry = Instant::now() + TOKEN_IDLE_TIME * 9 / 8;
        while Instant::now() < first_expiry {
            join(self.read_as(caller), sleep(TOKEN_IDLE_TIME / 8)).await;
        }
        if self.read_as(caller).await > 0 {
            self.findings.record_coverage("token_extended");
        }
    }

    /// Revokes the user's access, then writes the marker and returns its revision.
    async fn revoke(&self, kind: RevocationKind, user: &str, token: &str) -> Option<Revision> {
        let change = match kind {
            RevocationKind::TokenRevoked => AccessChange::RemoveToken { hash: hash_of(token) },
            RevocationKind::PasswordChanged => set_user(user, None, Some(NEW_PASSWORD)),
            RevocationKind::RoleRevoked => set_user(user, Some(&[]), None),
            RevocationKind::UserRemoved => AccessChange::RemoveUser { name: user.to_owned() },
        };
        if !self.change_access(change).await {
            return None;
        }
        let key = format!("{PREFIX}marker");
        let value = values::body(self.new_value(&key_of(&key)));
        let outcome = client::put(&self.world, &self.random_node(), &key, &value, None).await;
        self.world.trace(format_args!("{kind:?} for {user}, then {outcome:?}"));
        match outcome {
            Ok(Outcome::Put { revision, .. }) => Some(revision),
            _ => None,
        }
    }

    /// Logs in with the old password and returns the token.
    async fn log_in(&self, user: &str, caller: &Caller) -> Option<String> {
        let request = AuthenticateRequest { name: user.into(), password: OLD_PASSWORD.into() };
        let node = self.random_node();
        let response = self.call(&node, caller, AUTHENTICATE, &request, Duration::ZERO).await;
        response.ok().map(|response: AuthenticateResponse| response.token)
    }

    /// Attempts a put and returns its value.
    async fn put_as(&self, caller: &Caller, delay: Duration) -> ValueId {
        let request = self.new_put(&format!("{PREFIX}put"));
        let _ = self.call::<PutResponse>(&self.random_node(), caller, PUT, &request, delay).await;
        values::parse(&request.value).expect("the value was just generated")
    }

    /// Attempts a range and returns the revision that it read, or 0.
    async fn read_as(&self, caller: &Caller) -> Revision {
        let (key, range_end) = prefix_bounds(PREFIX);
        let serializable = self.below(2) == 0;
        let request = RangeRequest { key, range_end, serializable, ..Default::default() };
        let (node, delay) = (self.random_node(), self.duration_below(500));
        let response = self.call::<RangeResponse>(&node, caller, RANGE, &request, delay).await;
        response.ok().and_then(|it| it.header).map_or(0, |header| header.revision as Revision)
    }

    /// Watches until the node cancels the watches. Returns the revision of the newest event, or 0.
    async fn watch_as(&self, caller: &Caller) -> Revision {
        let node = self.random_node();
        let opened = Call::open(&self.world, &node, caller, WATCH, DEFAULT_WINDOW_BYTES).await;
        let Ok(mut call) = opened else { return 0 };
        let (key, range_end) = prefix_bounds(PREFIX);
        let create_request = Some(WatchCreateRequest { key, range_end, ..Default::default() });
        let request = WatchRequest { create_request, ..Default::default() };
        (0..WATCHES_PER_STREAM).for_each(|_| call.send(&request, false));
        let (mut newest, mut canceled) = (0, 0);
        let listen = async {
            while canceled < WATCHES_PER_STREAM
                && let Ok(Some(response)) = call.receive::<WatchResponse>().await
            {
                newest = response.events.iter().map(event_revision).fold(newest, Revision::max);
                canceled += usize::from(response.canceled);
            }
        };
        let _ = timeout(WATCH_TIMEOUT, listen).await;
        newest
    }

    pub(super) fn check_revocations(&self, timeline: &Timeline) {
        let revisions = revisions_by_value(timeline);
        for Revocation { user, kind, marker, puts } in &self.state.borrow().etcd.revocations {
            self.findings.checked(puts.len() as u64);
            let newest = puts.iter().filter_map(|value| revisions.get(value)).max();
            if let Some(revision) = newest.filter(|revision| *revision > marker) {
                self.violation(format!(
                    "{user} wrote revision {revision} after {kind:?} at {marker}"
                ));
            }
        }
    }
}

impl RevocationKind {
    /// Returns the name under which the report counts it.
    fn name(self) -> &'static str {
        match self {
            RevocationKind::TokenRevoked => "token_revoked_in_flight",
            RevocationKind::PasswordChanged => "password_changed_in_flight",
            RevocationKind::RoleRevoked => "role_revoked_in_flight",
            RevocationKind::UserRemoved => "user_removed_in_flight",
        }
    }
}

fn set_user(name: &str, roles: Option<&[&str]>, password: Option<&str>) -> AccessChange {
    let roles = roles.map(|roles| roles.iter().map(ToString::to_string).collect());
    AccessChange::SetUser { name: name.to_owned(), roles, password: password.map(cheap_hash) }
}

/// Hashes a password at Argon2's lowest cost. Nodes take the cost from the stored hash.
fn cheap_hash(password: &str) -> String {
    let params =
        Params::new(Params::MIN_M_COST, 1, 1, None).expect("Argon2's minimum parameters are valid");
    let hash = Argon2::from(params).hash_password_with_salt(password.as_bytes(), b"simulated salt");
    hash.expect("the salt is long enough").to_string()
}
