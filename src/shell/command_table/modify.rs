//! The commands that derive a write from the current value.

use super::{IF_REVISION, flag, option};
use crate::shell::spec::Spec;

pub(crate) const ADD: Spec = Spec {
    name: "add",
    aliases: &[],
    usage: "add KEY AMOUNT",
    about: "add to a counter atomically; prints the new value, and a missing key counts as 0",
    options: &[
        option("--min", "N", "exit with code 5 instead of storing a lower sum"),
        option("--max", "N", "exit with code 5 instead of storing a higher sum"),
        option("--ttl", "DURATION", "expire the key after this time, if this creates it"),
    ],
    arguments: 2..=2,
    examples: &["add visits 1", "add stock/42 -1 --min 0", "add rate/ada 1 --max 100 --ttl 1m"],
};

pub(crate) const TOUCH: Spec = Spec {
    name: "touch",
    aliases: &[],
    usage: "touch KEY TTL",
    about: "give a key a new TTL, and print its value",
    options: &[option("--ttl", "DURATION", "same as the TTL argument")],
    arguments: 1..=2,
    examples: &["touch session/1 30m"],
};

pub(crate) const COPY: Spec = Spec {
    name: "copy",
    aliases: &["cp"],
    usage: "copy KEY NEW",
    about: "copy a key atomically; the copy has the same expiry time or lease",
    options: &[flag("--overwrite", "replace NEW if it exists"), IF_REVISION],
    arguments: 2..=2,
    examples: &["copy config/live config/previous --overwrite"],
};

pub(crate) const RENAME: Spec = Spec {
    name: "rename",
    aliases: &["mv"],
    usage: "rename KEY NEW",
    about: "rename a key atomically; it keeps its expiry time or lease",
    examples: &["rename queued/1 running/1"],
    ..COPY
};
