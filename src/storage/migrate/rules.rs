//! The rules under which the entries of each protocol level apply.
//!
//! `kv/tests/frozen_levels.rs` has a digest of each frozen level. A change in how an entry applies needs a new rule, which takes effect
//! at the newest level.

use crate::types::{AccessRules, Level, MAX_LEASE_KEYS, MAX_LEASES, NEWEST_LEVEL};

/// The differences between the state machines of the protocol levels.
#[derive(Clone, Copy)]
pub(crate) struct Rules {
    pub access: AccessRules,
    pub max_leases: u64,
    pub max_lease_keys: u64,
    /// Whether an unwritten store is at revision 1.
    pub starts_at_revision_1: bool,
    /// Whether a generated lease id is positive as an `i64`, and has 16 hexadecimal digits.
    pub has_positive_lease_ids: bool,
    /// Whether a session stores a checksum of its write. Without one, any write with its number counts as a retry.
    pub has_session_checksums: bool,
    /// Whether recent history is kept beyond the default limits, and a log entry never trims its own changes.
    pub keeps_recent_history: bool,
    /// Whether leases are timed by the lease clock.
    pub has_lease_clock: bool,
    /// Whether a lease can be used by every user who may write its keys.
    pub shares_leases: bool,
    /// Whether a rewind of the lease clock leaves no lease more than its TTL.
    pub caps_rewound_leases: bool,
    /// Whether an eventually consistent store records the steps of its wall clock.
    pub records_clock_steps: bool,
    /// Whether the retry of a user is recognized although its first attempt was applied before authentication was enabled.
    pub finds_anonymous_retries: bool,
    /// Whether a put needs access to a lease that its key already has.
    pub checks_kept_lease: bool,
    /// Whether opaque idempotency keys are kept apart from the sessions of clients.
    pub separates_opaque_keys: bool,
    /// Whether a write first expires all overdue keys that it names. Otherwise only a touch and a copy do.
    pub expires_overdue_keys: bool,
    /// Whether stored values may be compressed.
    pub compresses_values: bool,
    /// Whether a store records which of its plain values a compaction has found incompressible.
    pub records_examined_values: bool,
    /// Whether the time mark of a store's first write says that no change precedes it.
    pub marks_first_write: bool,
    /// Whether versions and stored tokens record their time, and versions their user.
    pub records_authorship: bool,
    /// Whether a user may fill only a share of the leases, and cannot evict the sessions of others at once.
    pub limits_shares: bool,
}

/// The rules by level. They are looked up several times for each command.
static RULES: [Rules; NEWEST_LEVEL as usize + 1] = {
    let mut table = [Rules::derive(0); NEWEST_LEVEL as usize + 1];
    let mut level = 1;
    while level <= NEWEST_LEVEL {
        table[level as usize] = Rules::derive(level);
        level += 1;
    }
    table
};

impl Rules {
    /// Returns the rules of a level. A store does not open or commit at a level above the newest.
    #[inline]
    pub(crate) fn at(level: Level) -> &'static Rules {
        &RULES[usize::from(level.min(NEWEST_LEVEL))]
    }

    const fn derive(level: Level) -> Rules {
        let small_access = AccessRules {
            max_users: 4_096,
            max_roles: 1_024,
            max_prefixes: 256,
            evicts_stored_tokens: level < 8,
            revocation_purges_tokens: true,
            shares_extended_tokens: false,
        };
        let large_access =
            AccessRules { shares_extended_tokens: level >= 14, ..AccessRules::CURRENT };
        Rules {
            access: if level >= 11 { large_access } else { small_access },
            max_leases: if level >= 7 { MAX_LEASES } else { 65_536 },
            max_lease_keys: if level >= 11 { MAX_LEASE_KEYS } else { 4_096 },
            starts_at_revision_1: level >= 7,
            has_positive_lease_ids: level >= 7,
            has_session_checksums: level >= 7,
            keeps_recent_history: level >= 8,
            has_lease_clock: level >= 8,
            shares_leases: level >= 8,
            caps_rewound_leases: level >= 10,
            records_clock_steps: level >= 10,
            finds_anonymous_retries: level >= 11,
            checks_kept_lease: level < 11,
            separates_opaque_keys: level >= 11,
            expires_overdue_keys: level >= 11,
            compresses_values: level >= 12,
            records_examined_values: level >= 13,
            marks_first_write: level >= 13,
            records_authorship: level >= 14,
            limits_shares: level >= 14,
        }
    }
}
