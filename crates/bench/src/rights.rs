//! `conure-bench rights`: the time to authenticate a request by its token and authorize it.
//!
//! The access rules have the maximum number of users, each with a token and one role. Each request is for a key under
//! the last prefix of the user's role.

use std::hint::black_box;
use std::sync::Arc;
use std::time::Instant;

use clap::Args;
use conuredb::api::access::Role;
use conuredb::frontend::Permissions;
use conuredb::types::{
    Access, Condition, Key, KeyRange, Lifetime, MAX_ROLES, MAX_USERS, Operation, Token, User,
    hash_of,
};

use crate::stats::median;
use crate::table::{format_number, render};

/// The number of prefixes per role.
const PREFIXES: usize = 8;

/// The number of users that send requests, in rotation.
const CALLERS: usize = 64;

const ROUNDS: usize = 5;

#[derive(Args)]
pub struct RightsArgs {
    /// Number of requests of each kind per round
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1..))]
    pub requests: u32,
}

/// A user's token and requests.
struct Caller {
    token: String,
    key: Key,
    range: KeyRange,
    put: Operation,
}

impl Caller {
    fn new(number: usize) -> Caller {
        let last_prefix = prefix(number, PREFIXES - 1);
        let key = Key::new(format!("{last_prefix}key"))
            .expect("the generated key is neither empty nor too long");
        let (condition, lifetime) = (Condition::None, Lifetime::Unbounded);
        let put = Operation::Put { key: key.clone(), value: "value".into(), condition, lifetime };
        Caller { token: token(number), key, range: KeyRange::prefix(last_prefix), put }
    }
}

/// A check of whether one of a caller's requests is allowed.
type Authorize = fn(&Permissions, &Caller) -> bool;

const REQUESTS: [(&str, Authorize); 3] = [
    ("get", |permissions, caller| permissions.read_key(&caller.key).is_ok()),
    ("range", |permissions, caller| permissions.read(&caller.range).is_ok()),
    ("put", |permissions, caller| permissions.check(&caller.put).is_ok()),
];

pub fn run(args: &RightsArgs) {
    let access = Arc::new(build_access_rules());
    let callers: Vec<Caller> = (0..CALLERS).map(Caller::new).collect();
    let mut rows = vec![["request", "unit", "auth time"].map(String::from).to_vec()];
    for (name, authorize) in REQUESTS {
        let round = |_| {
            let started = Instant::now();
            for caller in callers.iter().cycle().take(args.requests as usize) {
                let token = black_box(caller.token.as_bytes());
                let permissions = Permissions::of_token(&access, token, started.into(), || 0);
                assert!(
                    permissions.is_some_and(|permissions| authorize(&permissions, caller)),
                    "a {name} request was denied"
                );
            }
            started.elapsed().as_secs_f64() * 1e6 / f64::from(args.requests)
        };
        let us = median(&(0..ROUNDS).map(round).collect::<Vec<_>>()).unwrap_or_default();
        rows.push(vec![name.into(), "us".into(), format_number(us)]);
    }
    println!("{}", render(&rows));
}

/// Returns a token of the same length as those that a node generates.
fn token(user: usize) -> String {
    format!("conure_{user:043}")
}

fn prefix(role: usize, number: usize) -> String {
    format!("team/{role}/service/{number}/")
}

fn build_access_rules() -> Access {
    let mut access = Access::default();
    for role in 0..MAX_ROLES {
        let read: Vec<String> = (0..PREFIXES).map(|number| prefix(role, number)).collect();
        let write = read.clone();
        access.roles.insert(format!("role{role}"), Role { read, write, ..Role::default() });
    }
    for number in 0..MAX_USERS {
        let (user, roles) = (format!("user{number}"), vec![format!("role{}", number % MAX_ROLES)]);
        access.users.insert(user.clone(), User { roles, ..User::default() });
        access.tokens.insert(hash_of(&token(number)), Token { user, expires_at_ms: 0, number: 1 });
    }
    access
}
