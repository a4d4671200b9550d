//! `conure-bench rights`: how long a node takes to judge a request, from its token to the verdict.
//!
//! There are as many users as there may be, each with a token and one role. The key lies below the role's last prefix.

use std::hint::black_box;
use std::sync::Arc;
use std::time::Instant;

use clap::Args;
use conuredb::api::access::Role;
use conuredb::frontend::May;
use conuredb::types::{
    Access, Condition, Key, KeyRange, Lifetime, MAX_ROLES, MAX_USERS, Operation, Token, User,
    hash_of,
};

use crate::stats::median;
use crate::table::{draw, figure};

/// Prefixes of each role.
const PREFIXES: usize = 8;

/// Users who ask, in turns.
const CALLERS: usize = 64;

const ROUNDS: usize = 5;

#[derive(Args)]
pub struct RightsArgs {
    /// Requests of each kind in a round
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1..))]
    pub requests: u32,
}

/// A user, and what it asks for.
struct Caller {
    token: String,
    key: Key,
    range: KeyRange,
    put: Operation,
}

impl Caller {
    fn new(number: usize) -> Caller {
        let below = prefix(number, PREFIXES - 1);
        let key = Key::new(format!("{below}key")).expect("a short key");
        let (condition, lifetime) = (Condition::None, Lifetime::Unbounded);
        let put = Operation::Put { key: key.clone(), value: "value".into(), condition, lifetime };
        Caller { token: token(number), key, range: KeyRange::prefix(below), put }
    }
}

/// Whether a request of a caller is allowed.
type Judge = fn(&May, &Caller) -> bool;

const REQUESTS: [(&str, Judge); 3] = [
    ("get", |may, caller| may.read_key(&caller.key).is_ok()),
    ("range", |may, caller| may.read(&caller.range).is_ok()),
    ("put", |may, caller| may.check(&caller.put).is_ok()),
];

pub fn run(args: &RightsArgs) {
    let access = Arc::new(access());
    let callers: Vec<Caller> = (0..CALLERS).map(Caller::new).collect();
    let mut rows = vec![["request", "unit", "judged in"].map(String::from).to_vec()];
    for (name, judge) in REQUESTS {
        let round = |_| {
            let begun = Instant::now();
            for caller in callers.iter().cycle().take(args.requests as usize) {
                let token = black_box(caller.token.as_bytes());
                let may = May::of_token(&access, token, begun.into(), || 0);
                assert!(may.is_some_and(|may| judge(&may, caller)), "a {name} was refused");
            }
            begun.elapsed().as_secs_f64() * 1e6 / f64::from(args.requests)
        };
        let us = median(&(0..ROUNDS).map(round).collect::<Vec<_>>()).unwrap_or_default();
        rows.push(vec![name.into(), "us".into(), figure(us)]);
    }
    println!("{}", draw(&rows));
}

/// As long as those that a node draws.
fn token(user: usize) -> String {
    format!("conure_{user:043}")
}

fn prefix(role: usize, number: usize) -> String {
    format!("team/{role}/service/{number}/")
}

fn access() -> Access {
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
