//! Specifications of the access control commands.

use super::{flag, option};
use crate::shell::spec::Spec;

pub(crate) const LOGIN: Spec = Spec {
    name: "login",
    aliases: &[],
    usage: "login [USER]",
    about: "log in and save a token for later commands; prompts for a password. Without USER, uses the client certificate or the current token",
    options: &[option("--password-file", "FILE", "read the password from a file")],
    arguments: 0..=1,
    examples: &["login ada", "login ada --password-file ada.txt"],
};

pub(crate) const LOGOUT: Spec = Spec {
    name: "logout",
    aliases: &[],
    usage: "logout",
    about: "revoke and delete the token that `login` saved",
    options: &[],
    arguments: 0..=0,
    examples: &["logout"],
};

pub(crate) const WHOAMI: Spec = Spec {
    name: "whoami",
    aliases: &[],
    usage: "whoami",
    about: "show the current user and their roles",
    options: &[],
    arguments: 0..=0,
    examples: &["whoami"],
};

pub(crate) const USER: Spec = Spec {
    name: "user",
    aliases: &[],
    usage: "user add NAME | user roles NAME | user password NAME | user rate NAME | user remove NAME | user list",
    about: "manage users; adding the first user enables authentication",
    options: &[
        flag("--admin", "grant all permissions, including user management (for `add` and `roles`)"),
        option("--role", "ROLE", "comma-separated roles to assign (for `add` and `roles`)"),
        option(
            "--password-file",
            "FILE",
            "read the password from a file (for `add` and `password`)",
        ),
        option(
            "--current-password-file",
            "FILE",
            "read your current password from a file, unless you are an admin (for `password`)",
        ),
        option(
            "--per-second",
            "N",
            "limit the user to N key requests per second on each node; 0 removes the limit (for `rate`)",
        ),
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

pub(crate) const ROLE: Spec = Spec {
    name: "role",
    aliases: &[],
    usage: "role set NAME | role remove NAME | role list",
    about: "manage roles and their permissions; `set` replaces all permissions of a role",
    options: &[
        option(
            "--read",
            "PREFIX",
            "allow reading keys with these comma-separated prefixes; \"\" means all keys",
        ),
        option("--write", "PREFIX", "allow writing keys with these prefixes"),
        flag("--monitor", "allow reading status and metrics"),
        flag("--operate", "allow changing the membership and the log filter"),
        flag("--backup", "allow taking backups, which contain all data"),
        flag("--admin", "allow everything"),
    ],
    arguments: 1..=2,
    examples: &[
        "role set app --read app/,shared/ --write app/",
        "role set watcher --monitor",
        "role remove app",
        "role list",
    ],
};

pub(crate) const TOKEN: Spec = Spec {
    name: "token",
    aliases: &[],
    usage: "token new USER | token remove ID | token list",
    about: "manage access tokens for applications; pass a token in CONURE_TOKEN or as `Authorization: Bearer TOKEN`",
    options: &[
        option("--ttl", "DURATION", "lifetime of the token; 0s never expires (default: 12h)"),
        option("--label", "TEXT", "a name for the token in `token list`"),
    ],
    arguments: 1..=2,
    examples: &[
        "token new app --ttl 0s --label deploy",
        "token list",
        "token remove 6c2b54f1f5e20b1d",
    ],
};

pub(crate) const QUOTA: Spec = Spec {
    name: "quota",
    aliases: &[],
    usage: "quota set PREFIX | quota remove PREFIX | quota list",
    about: "limit the size and the number of the keys with a prefix; `set` keeps a limit that is not given",
    options: &[
        option("--bytes", "SIZE", "limit the keys and their values to this size, or `none`"),
        option("--keys", "N", "limit the number of keys, or `none`"),
    ],
    arguments: 1..=2,
    examples: &["quota set shop/ --bytes 1GiB --keys 100000", "quota list", "quota remove shop/"],
};

pub(crate) const TEAM: Spec = Spec {
    name: "team",
    aliases: &[],
    usage: "team add NAME",
    about: "add a team to a shared cluster; creates a role and a user for NAME/, lock/NAME/ and election/NAME/, with a quota for \
        each, and prints a token",
    options: &[
        option("--bytes", "SIZE", "the limit on the size of NAME/, or `none` (default: 1GiB)"),
        option("--keys", "N", "the limit on its keys, or `none` (default: 1000000)"),
        option("--per-second", "N", "limit the user to N key requests per second on each node"),
        option("--ttl", "DURATION", "lifetime of the token (default: it never expires)"),
    ],
    arguments: 2..=2,
    examples: &["team add shop", "team add search --bytes 10GiB --per-second 2000"],
};
