//! The command table, which drives completion, `help` and parsing.

mod access;
mod cluster;
mod health;
mod maintenance;
mod modify;

use super::command::{access as access_parsers, leases, parsers, teams, txn};
use super::spec::{Opt, Parser, Spec};

const fn flag(name: &'static str, about: &'static str) -> Opt {
    Opt { name, value: None, about }
}

const fn option(name: &'static str, value: &'static str, about: &'static str) -> Opt {
    Opt { name, value: Some(value), about }
}

const IF_REVISION: Opt =
    option("--if-revision", "N", "only if the key was last modified at revision N");
const REVISION: Opt = option("--revision", "N", "read the data as of revision N");
const AT: Opt =
    option("--at", "TIME", "read the data as of a time, such as 2026-12-24T09:30:00Z or '5m ago'");
const META: Opt = flag("--meta", "also show when each version was written, and by whom");
const LIMIT: Opt = option(
    "--limit",
    "N",
    "list at most N items, or `all` (default: 100 on a terminal, otherwise all)",
);
const TTL: Opt = option("--ttl", "DURATION", "lease TTL (default: 10s)");
const STALE: Opt = flag("--stale", "read the node's local state, which may be out of date");

/// Splits one list into two parallel ones: the specification of each command, and its parser.
macro_rules! commands {
    [$(($parser:expr, $spec:expr)),* $(,)?] => {
        pub static COMMANDS: &[Spec] = &[$($spec),*];
        pub(crate) static PARSERS: &[Parser] = &[$($parser),*];
    };
}

commands![
    (
        Parser::Args(parsers::put),
        Spec {
            name: "put",
            aliases: &["set"],
            usage: "put KEY VALUE | put KEY --file FILE | put KEY -",
            about: "store a value under a key; `-` reads the value from standard input (not at the prompt or in piped commands)",
            options: &[
                option("--file", "FILE", "read the value from a file"),
                option(
                    "--ttl",
                    "DURATION",
                    "expire the key after this time, such as 30s; `keep` keeps its expiry"
                ),
                option(
                    "--lease",
                    "ID",
                    "attach the key to a lease, so that it expires with the lease"
                ),
                flag("--if-absent", "only if the key does not exist"),
                IF_REVISION,
            ],
            arguments: 1..=2,
            examples: &[
                "put greeting \"hello world\"",
                "put lock/1 me --if-absent",
                "put logo.png --file logo.png",
                "put session/1 me --ttl 30s",
                "put service/a 10.0.0.7 --lease 6c2b54f1f5e20b1d",
                "put bin\\x00key \"two\\nlines\"",
            ],
        }
    ),
    (
        Parser::Args(parsers::get),
        Spec {
            name: "get",
            aliases: &[],
            usage: "get KEY",
            about: "print the value of a key; a pipe or file gets the exact bytes",
            options: &[
                STALE,
                REVISION,
                AT,
                flag(
                    "--meta",
                    "print the key's revisions, version and size, and when and by whom it was written"
                ),
                option("--out", "FILE", "write the value to a file"),
                option("--prefix", "PREFIX", "list all keys with this prefix, like `scan`"),
            ],
            arguments: 0..=1,
            examples: &[
                "get greeting",
                "get greeting --meta",
                "get greeting --revision 7",
                "get greeting --at '1h ago'",
                "get logo.png --out logo.png",
            ],
        }
    ),
    (
        Parser::Args(parsers::delete),
        Spec {
            name: "delete",
            aliases: &["del", "rm"],
            usage: "delete KEY | delete --prefix PREFIX",
            about: "delete a key, or all keys with a prefix",
            options: &[
                option(
                    "--prefix",
                    "PREFIX",
                    "delete all keys with this prefix; atomic except in a KVS store"
                ),
                IF_REVISION,
                flag(
                    "--batch",
                    "delete the prefix in many small writes: not atomic, but other requests need not wait"
                ),
                flag(
                    "--yes",
                    "skip the confirmation for a large prefix, or for all keys (--prefix \"\")"
                ),
            ],
            arguments: 0..=1,
            examples: &[
                "delete greeting",
                "delete greeting --if-revision 7",
                "delete --prefix tmp/",
                "delete --prefix events/ --batch",
                "delete --prefix \"\" --yes",
            ],
        }
    ),
    (
        Parser::Args(parsers::scan),
        Spec {
            name: "scan",
            aliases: &["ls"],
            usage: "scan [PREFIX]",
            about: "list keys and values in key order",
            options: &[
                LIMIT,
                option("--prefix", "PREFIX", "same as the PREFIX argument"),
                option("--contains", "TEXT", "list only the keys that contain this text"),
                flag("--keys-only", "omit the values"),
                flag("--reverse", "list in descending key order"),
                option("--start", "KEY", "start at this key (inclusive)"),
                option("--end", "KEY", "stop at this key (exclusive)"),
                META,
                REVISION,
                AT,
                STALE,
            ],
            arguments: 0..=1,
            examples: &[
                "scan",
                "scan user/ --limit 10",
                "scan --contains 17345",
                "scan --start b --end d --keys-only --reverse",
            ],
        }
    ),
    (Parser::Args(parsers::usage), maintenance::USAGE),
    (Parser::Args(parsers::add), modify::ADD),
    (Parser::Args(parsers::touch), modify::TOUCH),
    (Parser::Args(parsers::copy), modify::COPY),
    (Parser::Args(parsers::copy), modify::RENAME),
    (
        Parser::Args(parsers::ttl),
        Spec {
            name: "ttl",
            aliases: &[],
            usage: "ttl KEY",
            about: "print the remaining TTL of a key",
            options: &[],
            arguments: 1..=1,
            examples: &["ttl session/1"],
        }
    ),
    (
        Parser::Args(parsers::cas),
        Spec {
            name: "cas",
            aliases: &[],
            usage: "cas KEY OLD NEW",
            about: "compare and swap a value; stores NEW only if the current value is OLD, and keeps the key's expiry",
            options: &[],
            arguments: 3..=3,
            examples: &["cas state idle busy", "cas counter 41 42"],
        }
    ),
    (
        Parser::RawWords(txn::parse),
        Spec {
            name: "txn",
            aliases: &[],
            usage: "txn [if KEY FIELD RELATION VALUE | if KEY exists|absent]… [then|else put|add|get|delete|scan …]… commit",
            about: "run an atomic transaction; if every `if` comparison holds, the `then` operations run, \
                otherwise the `else` operations. FIELD is value, version, create_revision or mod_revision, and \
                RELATION is one of = != < <= > >=. The command may span several lines",
            options: &[],
            arguments: 0..=0,
            examples: &[
                "txn if seat/1 absent then put seat/1 me else get seat/1 commit",
                "txn if a version >= 2 if b value = \"x y\" then delete a then delete --prefix b/ commit",
                "txn if a mod_revision = 7 then put a 1 then scan a/ commit",
                "txn then add stock/1 -2 --min 0 then add stock/2 -1 --min 0 commit",
            ],
        }
    ),
    (
        Parser::Args(parsers::history),
        Spec {
            name: "history",
            aliases: &[],
            usage: "history KEY",
            about: "list the versions of a key, newest first: revision, put or delete, value",
            options: &[LIMIT, META, REVISION, AT, STALE],
            arguments: 1..=1,
            examples: &["history greeting", "history greeting --revision 40 --limit 3"],
        }
    ),
    (
        Parser::Args(parsers::diff),
        Spec {
            name: "diff",
            aliases: &[],
            usage: "diff FROM TO [PREFIX]",
            about: "list the changes between two revisions or times; - marks the old value and + the new one. With --meta, x marks a delete. TO may be `now`",
            options: &[META],
            arguments: 2..=3,
            examples: &["diff 40 42", "diff 40 42 user/", "diff '1h ago' now user/ --meta"],
        }
    ),
    (
        Parser::Args(parsers::watch),
        Spec {
            name: "watch",
            aliases: &[],
            usage: "watch KEY | watch --prefix PREFIX",
            about: "stream changes to a key or prefix until Ctrl-C; each line has the revision, kind of change, key and value",
            options: &[
                option(
                    "--prefix",
                    "PREFIX",
                    "watch all keys with this prefix; \"\" watches every key"
                ),
                option("--from", "N", "start at revision N"),
                flag("--initial", "print the current keys and a `synced` line first"),
                flag("--prev", "also show the previous value"),
                META,
            ],
            arguments: 0..=1,
            examples: &[
                "watch greeting",
                "watch --prefix user/ --prev",
                "watch --prefix \"\" --from 1",
            ],
        }
    ),
    (
        Parser::Args(parsers::lease),
        Spec {
            name: "lease",
            aliases: &[],
            usage: "lease grant TTL | lease keepalive ID | lease revoke ID | lease show ID | lease list",
            about: "grant, renew, revoke and inspect leases; a lease is a TTL that several keys share (`put --lease`)",
            options: &[],
            arguments: 1..=2,
            examples: &[
                "lease grant 30s",
                "lease keepalive 6c2b54f1f5e20b1d",
                "lease revoke 6c2b54f1f5e20b1d",
                "lease show 6c2b54f1f5e20b1d",
                "lease list",
            ],
        }
    ),
    (
        Parser::RawWords(leases::parse_lock),
        Spec {
            name: "lock",
            aliases: &[],
            usage: "lock [--ttl DURATION] [--try] NAME COMMAND [ARGUMENT]…",
            about: "run a program while holding a distributed lock; waits for the lock, sets CONURE_FENCING_TOKEN \
                and CONURE_LOCK_KEY for the program, and exits with the program's exit code",
            options: &[
                TTL,
                flag("--try", "exit with code 5 instead of waiting if the lock is taken")
            ],
            arguments: 2..=usize::MAX,
            examples: &[
                "lock deploy ./deploy.sh production",
                "lock --ttl 30s backup tar czf all.tgz .",
            ],
        }
    ),
    (
        Parser::Args(parsers::elect),
        Spec {
            name: "elect",
            aliases: &[],
            usage: "elect NAME [VALUE] | elect --observe NAME",
            about: "campaign in or observe a leader election; a candidate prints a line when it is elected, and \
                leads until Ctrl-C",
            options: &[
                flag("--observe", "print the leader whenever it changes, without campaigning"),
                TTL
            ],
            arguments: 1..=2,
            examples: &["elect scheduler host-7", "elect --observe scheduler"],
        }
    ),
    (Parser::Args(parsers::status), cluster::STATUS),
    (Parser::Args(parsers::health), health::HEALTH),
    (Parser::Args(parsers::doctor), health::DOCTOR),
    (Parser::Args(parsers::members), cluster::MEMBERS),
    (Parser::Args(parsers::join), cluster::JOIN),
    (Parser::Args(parsers::remove), cluster::REMOVE),
    (Parser::Args(parsers::standalone), cluster::STANDALONE),
    (Parser::Args(parsers::spare), cluster::SPARE),
    (Parser::Args(parsers::transfer), cluster::TRANSFER),
    (Parser::Args(parsers::backup), maintenance::BACKUP),
    (Parser::Args(parsers::undo), maintenance::UNDO),
    (Parser::Args(parsers::export), maintenance::EXPORT),
    (Parser::Args(parsers::import), maintenance::IMPORT),
    (Parser::Args(parsers::compact), maintenance::COMPACT),
    (Parser::Args(parsers::log_level), maintenance::LOG_LEVEL),
    (Parser::Args(access_parsers::login), access::LOGIN),
    (Parser::Args(access_parsers::logout), access::LOGOUT),
    (Parser::Args(access_parsers::whoami), access::WHOAMI),
    (Parser::Args(access_parsers::user), access::USER),
    (Parser::Args(access_parsers::role), access::ROLE),
    (Parser::Args(access_parsers::token), access::TOKEN),
    (Parser::Args(teams::quota), access::QUOTA),
    (Parser::Args(teams::team), access::TEAM),
    (
        Parser::Args(parsers::help),
        Spec {
            name: "help",
            aliases: &["?"],
            usage: "help [COMMAND]",
            about: "list the commands, or describe one",
            options: &[],
            arguments: 0..=1,
            examples: &["help scan"],
        }
    ),
    (
        Parser::Args(parsers::exit),
        Spec {
            name: "exit",
            aliases: &["quit"],
            usage: "exit",
            about: "exit the shell (or press Ctrl-D)",
            options: &[],
            arguments: 0..=0,
            examples: &["exit"],
        }
    ),
    (Parser::Args(parsers::top), cluster::TOP),
];
