//! Bearer tokens: creation, lookup and revocation.
//!
//! There are two kinds of token. A *stored* token is random, and the token table of the replicated state holds its
//! SHA-256. A *signed* token needs no entry of its own:
//!
//! ```text
//! conure_ + base64url(public key: 32 bytes, expiry: 8, nonce: 16, Ed25519 signature of these: 64)
//! ```
//!
//! A node keeps one private key per user, in memory only, and registers the public key in the replicated state before
//! it signs with it. Every node can therefore verify the token, and nothing on disk or in a backup can be used to forge
//! one. A KVS node derives its keys instead (`file_users`).
//!
//! The nonce of a *sliding* token begins with [`SLIDING_TAG`] and its idle time in seconds (`extensions`). A token of
//! either kind may end in a suffix that names the token with which it was created (`delegation`).

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rcgen::{KeyPair, SigningKey};

use super::super::refusal::Refusal;
use super::super::{Frontend, node, trace};
use super::caller::Credential;
use super::delegation::Parent;
use super::extensions::expiry_after_use;
use super::token_origin::Origin;
use super::{Permissions, file_users};
use crate::sync::Mutex;
use crate::types::{
    Access, AccessChange, AccessRefusal, Operation, Outcome, Token, TokenExtension, TokenHash,
    TokenKind, User, hash_of, since, token_id,
};
use conure_node::actors::messages::RequestError;

/// The default TTL of a token.
pub(crate) const DEFAULT_TTL: Duration = Duration::from_hours(12);

/// The period for which a node signs with one key. The public key stays in the token table until the last token signed
/// with it has expired.
const KEY_ROTATION_MS: u64 = 12 * 3_600 * 1_000;

/// A signed token is revoked by adding a *revocation entry* to the token table. That entry outlives the token's signing
/// key by this margin, which covers the delay until the revocation is applied.
const REVOCATION_MARGIN_MS: u64 = 3_600 * 1_000;

/// The retry limit for a login whose signing key is revoked before it can be used.
const MAX_REGISTRATIONS: usize = 3;

/// The prefix that makes a leaked token recognizable.
const PREFIX: &str = "conure_";

/// During a secret rotation, the login at a KVS node consists of one signed token for each of the two secrets.
const PART_SEPARATOR: &str = ".";

const PUBLIC_KEY_BYTES: usize = 32;
const NONCE_OFFSET: usize = PUBLIC_KEY_BYTES + 8;
const CLAIMS_BYTES: usize = NONCE_OFFSET + 16;
const SIGNED_BYTES: usize = CLAIMS_BYTES + 64;

/// The bytes that precede the 32-byte seed in the PKCS#8 encoding of an Ed25519 key (RFC 8410, section 7).
const PKCS8_HEADER: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

const SLIDING_TAG: &[u8] = b"slide";

/// The lifetime of a signed token.
#[derive(Clone, Copy)]
pub(crate) enum Lifetime {
    Fixed { ttl_ms: u64 },
    Sliding { idle_ms: u64 },
}

impl Lifetime {
    fn expiry(self, now_ms: u64) -> u64 {
        match self {
            Lifetime::Fixed { ttl_ms } => now_ms.saturating_add(ttl_ms),
            Lifetime::Sliding { idle_ms } => expiry_after_use(now_ms, idle_ms),
        }
    }

    fn nonce(self, state: &Frontend) -> [u8; 16] {
        let mut nonce = state.security.random.next_u128().to_be_bytes();
        if let Lifetime::Sliding { idle_ms } = self {
            let seconds = u32::try_from(idle_ms / 1_000).unwrap_or(u32::MAX);
            let prefix = [SLIDING_TAG, &seconds.to_be_bytes()].concat();
            nonce[..prefix.len()].copy_from_slice(&prefix);
        }
        nonce
    }
}

/// A token for a client.
pub(crate) struct IssuedToken {
    pub token: String,
    pub expires_at_ms: u64,
}

/// Generates a token to be stored with [`AccessChange::AddToken`].
pub(crate) fn generate(state: &Frontend, parent: Option<&Parent>) -> String {
    let suffix = parent.map(Parent::suffix).unwrap_or_default();
    format!("{PREFIX}{}{suffix}", URL_SAFE_NO_PAD.encode(random_bytes(state)))
}

/// Issues a signed token, or returns `None` while some member is too old to verify one.
///
/// The inner error is the state machine's refusal to register a key.
pub(crate) async fn sign(
    state: &Frontend,
    user: &str,
    lifetime: Lifetime,
    parent: Option<&Parent>,
) -> Result<Result<Option<IssuedToken>, AccessRefusal>, Refusal> {
    if !state.security.access().users.contains_key(user) {
        return Ok(Err(AccessRefusal::NoUser(user.to_owned())));
    }
    if parent.is_some()
        && !state.has_users_file()
        && node::status(state).await?.level < since::DELEGATED_TOKENS
    {
        return Ok(Ok(None));
    }
    let suffix = parent.map(Parent::suffix).unwrap_or_default();
    // Concurrent logins of a user wait for this lock, so that only one of them registers a new key.
    let mut key = state.signing_keys.slot(user, state).lock_owned().await;
    for _ in 0..=MAX_REGISTRATIONS {
        // The credential and the signing key are checked against the same version of the access rules. Otherwise a
        // login with the previous password could get a token signed with a key that was registered after the password
        // change.
        let Some(permissions) = Permissions::current(state) else {
            return Ok(Err(AccessRefusal::Disabled));
        };
        let now_ms = (state.security.log_ms)();
        let expires_at_ms = lifetime.expiry(now_ms);
        let ttl_ms = expires_at_ms - now_ms;
        permissions.check_change(&add_token_change(TokenHash::default(), user, ttl_ms))?;
        if state.has_users_file() {
            let keys = file_users::signing_keys(user, permissions.access(), state);
            if keys.is_empty() {
                let detail = format!(
                    "{user} has no password, so a login needs a cluster secret; set one, or send the token or certificate with each request"
                );
                return Err(RequestError::Refused { detail }.into());
            }
            let parts =
                keys.iter().map(|key| encode(key, expires_at_ms, lifetime.nonce(state), &suffix));
            let token = parts.collect::<Result<Vec<_>, _>>()?.join(PART_SEPARATOR) + &suffix;
            return Ok(Ok(Some(IssuedToken { token, expires_at_ms })));
        }
        if let Some(key) = key.as_ref()
            && let Some(entry) = permissions.access().tokens.get(&table_key(key))
            && entry.expires_at_ms >= expires_at_ms
        {
            let token = encode(key, expires_at_ms, lifetime.nonce(state), &suffix)? + &suffix;
            return Ok(Ok(Some(IssuedToken { token, expires_at_ms })));
        }
        let hash = table_key(key.insert(key_from_seed(&random_bytes(state))?));
        let change = add_token_change(hash, user, ttl_ms.saturating_add(KEY_ROTATION_MS));
        if let Outcome::AccessRefused(refusal) = register(change, state).await? {
            return Ok(Err(refusal));
        }
    }
    let reason =
        "the user's tokens were revoked repeatedly during this login; log in again".to_owned();
    Err(RequestError::NotReady { reason }.into())
}

/// Returns the change that revokes the token with this id. The id must be that of one of the [`listed_entries`], or
/// that of the signed token which the current request presented.
pub(crate) fn revocation_for(id: &str, state: &Frontend) -> AccessChange {
    let access = state.security.access();
    let revoke = |key: TokenHash, entry: &Token| {
        // The revocation must outlast the token's extension, and the signing key from which it could be extended again.
        let related = access.tokens.values().filter(|it| it.number == entry.number);
        let until_ms = related.map(|it| it.expires_at_ms).fold(entry.expires_at_ms, u64::max);
        let remaining_ms = until_ms.saturating_sub((state.security.log_ms)());
        add_token_change(key, &entry.user, remaining_ms.saturating_add(REVOCATION_MARGIN_MS))
    };
    if let Credential::Token(presented) = &trace::caller().by
        && let Some(revocation) = presented.origin.revocation_key
        && token_id(&presented.hash) == id
    {
        return revoke(revocation, &presented.entry);
    }
    let found = listed_entries(&access).find(|(hash, _)| token_id(hash) == id);
    if let Some((key, entry)) =
        found.filter(|(key, _)| TokenKind::from_key(key) == TokenKind::Extended)
    {
        return revoke(TokenKind::Revocation.tag(*key), entry);
    }
    // An unknown id becomes the zero hash, which no token has. A user who is not an admin is then refused as for
    // another user's token, so only admins learn that the id is unknown.
    AccessChange::RemoveToken { hash: found.map(|(hash, _)| *hash).unwrap_or_default() }
}

/// Returns the entries that an admin sees and can remove: stored and extended tokens, and signing keys.
pub(crate) fn listed_entries(access: &Access) -> impl Iterator<Item = (&TokenHash, &Token)> {
    access.tokens.iter().filter(|(hash, entry)| match TokenKind::from_key(hash) {
        TokenKind::Stored | TokenKind::Extended => true,
        // A key that never expires is derived from a users file.
        TokenKind::SigningKey => entry.expires_at_ms != 0,
        TokenKind::Revocation => false,
    })
}

/// The private keys of this node, by user.
#[derive(Default)]
pub(crate) struct SigningKeys(Mutex<HashMap<String, KeySlot>>);

type KeySlot = Arc<tokio::sync::Mutex<Option<KeyPair>>>;

impl SigningKeys {
    fn slot(&self, user: &str, state: &Frontend) -> KeySlot {
        let mut slots = self.0.lock();
        if !slots.contains_key(user) {
            let access = state.security.access();
            slots.retain(|name, _| access.users.contains_key(name));
        }
        slots.entry(user.to_owned()).or_default().clone()
    }
}

/// A token that a request presented, with the state against which it was verified.
#[derive(Debug)]
pub struct PresentedToken {
    pub(super) hash: TokenHash,
    /// The time from which a use is to be recorded again, on the log clock (`token_use`).
    pub(super) next_use_ms: AtomicU64,
    /// The entry in [`Access::tokens`]: the token's own, or that of its signing key.
    pub(super) entry: Token,
    pub(super) origin: Origin,
    /// The origin of the token with which this one was created.
    pub(super) parent: Option<Origin>,
    /// The expiry on the log clock; `u64::MAX` if the token never expires.
    pub(super) expires_at_ms: u64,
    password_hash: Option<String>,
    sliding: Option<Sliding>,
}

/// The part of a sliding token that its extension needs.
#[derive(Debug)]
struct Sliding {
    idle_ms: u64,
    key: TokenHash,
    signing_key: TokenHash,
    /// The latest expiry that was requested for it.
    requested_ms: AtomicU64,
}

impl Sliding {
    fn of(token: &[u8; SIGNED_BYTES], signing_key: TokenHash) -> Option<Sliding> {
        let seconds =
            u32::from_be_bytes(*token[NONCE_OFFSET..].strip_prefix(SLIDING_TAG)?.first_chunk()?);
        let key = TokenKind::Extended.key(&token[..CLAIMS_BYTES]);
        Some(Sliding {
            idle_ms: u64::from(seconds) * 1_000,
            key,
            signing_key,
            requested_ms: AtomicU64::new(0),
        })
    }
}

impl PresentedToken {
    /// Looks a token up, and verifies it if it is signed. It may have expired.
    pub(super) fn find(token: &str, access: &Access) -> Option<PresentedToken> {
        let hash = hash_of(token);
        let (token, suffix) = Parent::split(token);
        let is_known = |bytes: &[u8; SIGNED_BYTES]| {
            access.tokens.contains_key(&TokenKind::SigningKey.key(&bytes[..PUBLIC_KEY_BYTES]))
        };
        let signed = match token.split_once(PART_SEPARATOR) {
            Some((first, second)) => decode(first).filter(is_known).or_else(|| decode(second)),
            None => decode(token),
        };
        let (key, revocation, claimed_expiry_ms) = match &signed {
            None => (hash, None, u64::MAX),
            Some(bytes) => (
                TokenKind::SigningKey.key(&bytes[..PUBLIC_KEY_BYTES]),
                Some(TokenKind::Revocation.key(&bytes[..CLAIMS_BYTES])),
                u64::from_be_bytes(*bytes[PUBLIC_KEY_BYTES..].first_chunk()?),
            ),
        };
        let sliding = signed.as_ref().and_then(|bytes| Sliding::of(bytes, key));
        let extended = sliding.as_ref().and_then(|it| access.tokens.get(&it.key));
        let origin = Origin::find(key, revocation, access);
        let entry = extended.or(origin.entry.as_ref())?.clone();
        let user = access.users.get(&entry.user)?;
        if let Some(bytes) = &signed {
            let (claims, signature) = bytes.split_at(CLAIMS_BYTES);
            let public_key = &claims[..PUBLIC_KEY_BYTES];
            webpki::ring::ED25519
                .verify_signature(public_key, &[claims, suffix.as_bytes()].concat(), signature)
                .ok()?;
        }
        let (parent, claimed_expiry_ms) = match suffix {
            "" => (None, claimed_expiry_ms),
            suffix => {
                let parent = Parent::from_suffix(suffix)?;
                (Some(parent.origin(access)?), claimed_expiry_ms.min(parent.expires_at_ms))
            }
        };
        let entry_expiry_ms = if entry.expires_at_ms == 0 { u64::MAX } else { entry.expires_at_ms };
        let token = PresentedToken {
            hash,
            next_use_ms: AtomicU64::new(if signed.is_some() { u64::MAX } else { 0 }),
            entry,
            origin,
            parent,
            expires_at_ms: extended
                .map_or(claimed_expiry_ms.min(entry_expiry_ms), |it| it.expires_at_ms),
            password_hash: user.password.clone(),
            sliding,
        };
        (!token.is_revoked(user, access)).then_some(token)
    }

    /// Returns the expiry of an extension of this token that this node has not replicated yet.
    pub(super) fn pending_expiry_ms(&self, state: &Frontend) -> Option<u64> {
        state.token_extensions.expiry_of(&self.sliding.as_ref()?.key)
    }

    /// Returns the extension that a use of this token calls for now, if any, and the time until the token expires.
    pub(super) fn due_extension(&self, state: &Frontend) -> Option<(TokenExtension, Duration)> {
        let Sliding { idle_ms, key, signing_key, requested_ms } = self.sliding.as_ref()?;
        let now_ms = (state.security.log_ms)();
        let wanted_ms = expiry_after_use(now_ms, *idle_ms);
        if requested_ms.fetch_max(wanted_ms, Ordering::Relaxed) >= wanted_ms {
            return None;
        }
        // A stream keeps the token as it was at the stream's start. It may have been extended, or have expired, since.
        let pending_ms = self.pending_expiry_ms(state);
        let stored_ms = state.security.access.borrow().tokens.get(key).map(|it| it.expires_at_ms);
        let current_ms = stored_ms.max(pending_ms).unwrap_or(self.expires_at_ms);
        (now_ms < current_ms && current_ms < wanted_ms).then(|| {
            (
                TokenExtension::new(*key, *signing_key, wanted_ms),
                Duration::from_millis(current_ms - now_ms),
            )
        })
    }

    /// Returns whether the token has been revoked, as opposed to having expired.
    pub(super) fn is_revoked(&self, user: &User, access: &Access) -> bool {
        user.password != self.password_hash
            || self.origin.is_revoked(access)
            || self.parent.as_ref().is_some_and(|parent| parent.is_revoked(access))
    }
}

fn add_token_change(hash: TokenHash, user: &str, ttl_ms: u64) -> AccessChange {
    AccessChange::AddToken { hash, user: user.to_owned(), ttl_ms }
}

/// Proposes a change, and waits until this node has applied it.
async fn register(change: AccessChange, state: &Frontend) -> Result<Outcome, Refusal> {
    // The number of logins is limited already, and each has cost a password hash.
    let mut terms = node::WriteTerms::with_short_queue(state, true);
    terms.capacity.total = usize::MAX;
    let (operation, hold) = (Operation::Access(Box::new(change)), state.admission.hold());
    let (outcome, _) = node::write(state, operation, None, terms, hold).await?;
    node::catch_up(state).await?;
    Ok(outcome.unstamped())
}

pub(super) fn key_from_seed(seed: &[u8]) -> Result<KeyPair, Refusal> {
    KeyPair::try_from([PKCS8_HEADER, seed].concat()).map_err(cannot_sign)
}

pub(super) fn table_key(key: &KeyPair) -> TokenHash {
    TokenKind::SigningKey.key(key.public_key_raw())
}

/// Returns a signed token. Its signature also covers `suffix`, which the caller appends.
fn encode(
    key: &KeyPair,
    expires_at_ms: u64,
    nonce: [u8; 16],
    suffix: &str,
) -> Result<String, Refusal> {
    let mut bytes = [key.public_key_raw(), &expires_at_ms.to_be_bytes(), &nonce].concat();
    let signature = key.sign(&[&bytes, suffix.as_bytes()].concat()).map_err(cannot_sign)?;
    bytes.extend(signature);
    Ok(format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes)))
}

/// Decodes a token that has the form of a signed one.
fn decode(token: &str) -> Option<[u8; SIGNED_BYTES]> {
    URL_SAFE_NO_PAD.decode(token.strip_prefix(PREFIX)?).ok()?.try_into().ok()
}

fn random_bytes(state: &Frontend) -> Vec<u8> {
    let random = &state.security.random;
    [random.next_u128().to_be_bytes(), random.next_u128().to_be_bytes()].concat()
}

fn cannot_sign(error: rcgen::Error) -> Refusal {
    Refusal::Internal(format!("cannot sign a token: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_of_an_extended_token_ends_with_its_signing_key_and_not_with_its_entry() {
        let key = key_from_seed(&[7; 32]).unwrap();
        let token = encode(&key, 10, *b"slide\0\0\0\x01random!", "").unwrap();
        let own = TokenKind::Extended.key(&decode(&token).unwrap()[..CLAIMS_BYTES]);
        let (user, entry) =
            (User::default(), Token { user: "ada".into(), expires_at_ms: 20, number: 1 });
        let rules = |epoch, keys: &[TokenHash]| Access {
            epoch,
            users: [("ada".into(), user.clone())].into(),
            tokens: keys.iter().map(|key| (*key, entry.clone())).collect(),
            ..Access::default()
        };
        let presented = PresentedToken::find(&token, &rules(1, &[own, table_key(&key)])).unwrap();
        assert_eq!(presented.expires_at_ms, 20);
        assert!(!presented.is_revoked(&user, &rules(2, &[table_key(&key)])));
        assert!(presented.is_revoked(&user, &rules(3, &[])));

        let after_its_key = PresentedToken::find(&token, &rules(1, &[own])).unwrap();
        assert!(!after_its_key.is_revoked(&user, &rules(2, &[own])));
        assert!(after_its_key.is_revoked(&user, &rules(3, &[TokenKind::Revocation.tag(own)])));
    }
}
