//! The commands of who may do what.

use super::{flag, with};
use crate::shell::spec::Spec;

pub const LOGIN: Spec = Spec {
    name: "login",
    aliases: &[],
    usage: "login [USER]",
    about: "sign in by a password, and keep a token for the next commands; whoever has signed in needs no name",
    options: &[with("--password-file", "FILE", "the password is what the file holds")],
    arguments: 0..=1,
    examples: &["login ada", "login ada --password-file ada.txt"],
};

pub const LOGOUT: Spec = Spec {
    name: "logout",
    aliases: &[],
    usage: "logout",
    about: "forget the token that `login` has kept",
    options: &[],
    arguments: 0..=0,
    examples: &["logout"],
};

pub const WHOAMI: Spec = Spec {
    name: "whoami",
    aliases: &[],
    usage: "whoami",
    about: "show who you are to the cluster, and your roles",
    options: &[],
    arguments: 0..=0,
    examples: &["whoami"],
};

pub const USER: Spec = Spec {
    name: "user",
    aliases: &[],
    usage: "user add NAME | user roles NAME | user password NAME | user rate NAME | user remove NAME | user list",
    about: "who may sign in; with the first one everybody has to",
    options: &[
        flag("--admin", "may do everything, and change users (add, roles)"),
        with("--role", "ROLE", "has this role, or several with commas between (add, roles)"),
        with("--password-file", "FILE", "the password is what the file holds (add, password)"),
        with("--per-second", "N", "may ask each node so often about keys; 0 for no limit (rate)"),
    ],
    arguments: 1..=2,
    examples: &[
        "user add ada --admin",
        "user add bob --role app,reports",
        "user roles bob --role app",
        "user password bob",
        "user rate bob --per-second 500",
        "user remove bob",
        "user list",
    ],
};

pub const ROLE: Spec = Spec {
    name: "role",
    aliases: &[],
    usage: "role set NAME | role remove NAME | role list",
    about: "what users with a role may do; set says all of it anew",
    options: &[
        with(
            "--read",
            "PREFIX",
            "read keys that begin with it, or with one of several with commas between; all with \"\"",
        ),
        with("--write", "PREFIX", "write such keys"),
        flag("--monitor", "see status and metrics"),
        flag("--operate", "change members, and what is logged"),
        flag("--backup", "take backups, in which everything is"),
        flag("--admin", "do everything"),
    ],
    arguments: 1..=2,
    examples: &[
        "role set app --read app/,shared/ --write app/",
        "role set watcher --monitor",
        "role remove app",
        "role list",
    ],
};

pub const TOKEN: Spec = Spec {
    name: "token",
    aliases: &[],
    usage: "token new USER | token remove ID | token list",
    about: "what programs sign in with, as CONURE_TOKEN or `Authorization: Bearer TOKEN`",
    options: &[with("--ttl", "DURATION", "it lasts so long (12h); 0s until it is removed")],
    arguments: 1..=2,
    examples: &["token new app --ttl 0s", "token list", "token remove 6c2b54f1f5e20b1d"],
};
