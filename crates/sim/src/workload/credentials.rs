//! Credentials that are revoked while requests are in flight.
//!
//! Each round creates a user, starts puts, a range and watch streams as that user on random nodes, and revokes the
//! user's access meanwhile. Each body of an etcd request is sent some time after its headers, so requests pass authentication
//! before the revocation and execute after it. A login with the old password races with a password change.
//!
//! Once the revocation is acknowledged, an admin writes a marker key. From the marker's revision on, the user must not
//! have written or seen anything, whichever node served the request and however far that node lagged.

use std::num::NonZeroU32;
use std::time::Duration;

use argon2::password_hash::PasswordHasher;
use argon2::{Argon2, Params};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::{join, join3, join5};
use tokio::time::{Instant, sleep, timeout};

use super::etcd::streams::event_revision;
use super::etcd::{RANGE, WATCH, prefix_bounds};
use crate::client::{self, ADMIN_USER, key_of};
use crate::coverage::Condition;
use crate::features::Feature;
use crate::group::Observer;
use crate::grpc::{Call, Caller, DEFAULT_WINDOW_BYTES};
use crate::history::ValueId;
use crate::http::{Method, Reply, Request};
use crate::timeline::Timeline;
use crate::values;
use crate::workload::Workload;
use crate::workload::verdict::revisions_by_value;
use crate::world::servers::TOKEN_IDLE_TIME;
use conuredb::api::access::Role;
use conuredb::etcd::proto::{
    AuthenticateRequest, AuthenticateResponse, PutResponse, RangeRequest, RangeResponse,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use conuredb::types::{ADMIN, AccessChange, Operation, Outcome, Revision, hash_of};

/// Watches per round, on two streams.
pub(super) const WATCHES: usize = 2 * WATCHES_PER_STREAM;
const WATCHES_PER_STREAM: usize = 2;

const CLIENT: usize = 300;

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
        if !self.has(Feature::Users) || !self.has(Feature::Etcd) && !self.has(Feature::Http) {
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

    /// Issues a token that does not expire. Returns whether that was acknowledged.
    async fn add_token(&self, user: &str, token: &str) -> bool {
        let (hash, user) = (hash_of(token), user.to_owned());
        self.change_access(AccessChange::AddToken { hash, user, ttl_ms: 0 }).await
    }

    /// Sends a change of users, roles or tokens once. Returns whether it was acknowledged.
    async fn change_access(&self, change: AccessChange) -> bool {
        let operation = Operation::Access(Box::new(change));
        client::write(&self.world, &self.random_node(), operation, None).await == Ok(Outcome::None)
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
        self.findings.meets(Condition::OnePrefixOnly);
        if self.below(5) == 0 {
            self.state.borrow_mut().rate_limited_hosts.insert(round as u8);
            self.change_access(AccessChange::SetRate {
                name: user.clone(),
                rate: NonZeroU32::new(1),
            })
            .await;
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
            caller(basic_authorization(&user))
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
        self.state.borrow_mut().revocations.push(revocation);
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
        let operation = Operation::Access(Box::new(change));
        if self.send(CLIENT, &self.random_node(), kind.name(), operation, None).await
            != Ok(Some(Outcome::None))
        {
            return None;
        }
        self.findings.meets(Condition::AccessJustRevoked);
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
        if self.chooses_http() {
            let caller = Caller { authorization: basic_authorization(user), ..*caller };
            let reply = self.request_as(&caller, Request::new(Method::POST, "/login")).await?;
            return reply.json["token"].as_str().map(str::to_owned);
        }
        let request = AuthenticateRequest { name: user.into(), password: OLD_PASSWORD.into() };
        let node = self.random_node();
        let response = self.call(&node, caller, AUTHENTICATE, &request, Duration::ZERO).await;
        response.ok().map(|response: AuthenticateResponse| response.token)
    }

    /// Attempts a put and returns its value.
    async fn put_as(&self, caller: &Caller, delay: Duration) -> ValueId {
        let request = self.new_put(&format!("{PREFIX}put"));
        if self.chooses_http() {
            sleep(delay).await;
            let put =
                Request::new(Method::PUT, format!("/kv/{PREFIX}put")).body(request.value.clone());
            self.request_as(caller, put).await;
        } else {
            let _ =
                self.call::<PutResponse>(&self.random_node(), caller, PUT, &request, delay).await;
        }
        values::parse(&request.value).expect("the value was just generated")
    }

    /// Attempts a range and returns the revision that it read, or 0.
    async fn read_as(&self, caller: &Caller) -> Revision {
        let (key, range_end) = prefix_bounds(PREFIX);
        let serializable = self.below(2) == 0;
        if self.chooses_http() {
            sleep(self.duration_below(200)).await;
            let scan = Request::get(format!("/kv?prefix={PREFIX}&stale={serializable}"));
            return self
                .request_as(caller, scan)
                .await
                .and_then(|reply| reply.revision)
                .unwrap_or(0);
        }
        let request = RangeRequest { key, range_end, serializable, ..Default::default() };
        let (node, delay) = (self.random_node(), self.duration_below(500));
        let response = self.call::<RangeResponse>(&node, caller, RANGE, &request, delay).await;
        response.ok().and_then(|it| it.header).map_or(0, |header| header.revision as Revision)
    }

    /// Watches until the node cancels the watches. Returns the revision of the newest event, or 0.
    async fn watch_as(&self, caller: &Caller) -> Revision {
        let node = self.random_node();
        if self.chooses_http() {
            return self.watch_by_http_as(&node, caller).await;
        }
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

    async fn watch_by_http_as(&self, node: &str, caller: &Caller) -> Revision {
        let request = Request::get(format!("/watch?prefix={PREFIX}&initial={}", self.below(2)));
        let mut newest = 0;
        let listen = async {
            let Ok(mut response) = request.open(&self.world, node, caller).await else { return };
            while let Some(event) = response.next_event().await {
                newest = newest.max(event.data["mod_revision"].as_u64().unwrap_or(0));
            }
        };
        let _ = timeout(WATCH_TIMEOUT, listen).await;
        newest
    }

    /// Sends an HTTP request to a random node, and returns the response if it succeeds.
    async fn request_as(&self, caller: &Caller, request: Request) -> Option<Reply> {
        let reply = self.request(&self.random_node(), caller, &request).await.ok()?;
        let is_rate = reply.json["detail"].as_str().is_some_and(|it| it.contains("per second"));
        self.findings.meets_if(Condition::RateLimited, is_rate);
        (reply.status == 200).then_some(reply)
    }

    pub(super) fn chooses_http(&self) -> bool {
        self.has(Feature::Http) && (!self.has(Feature::Etcd) || self.below(2) == 0)
    }

    pub(super) fn check_revocations(&self, timeline: &Timeline) {
        let revisions = revisions_by_value(timeline);
        for Revocation { user, kind, marker, puts } in &self.state.borrow().revocations {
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

fn basic_authorization(user: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{user}:{OLD_PASSWORD}")))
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
