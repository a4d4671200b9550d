//! The flags of etcd 3.4 to 3.7. docs/ETCD.md has the same table, and a test compares the two.

use self::Treatment::{Applied, NoEffect, Security, Setting, Unsupported};

/// The treatment of a flag.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Treatment {
    /// Sets the node setting with this key, after a conversion in `settings`.
    Setting(&'static str),
    /// Is read by another module of this mode.
    Applied,
    /// Like `Applied`, and restricts access.
    Security,
    /// Tunes something that does not exist here.
    NoEffect,
    /// Stops the node, unless it has the value `default`.
    Unsupported { default: &'static str, reason: &'static str },
}

#[derive(Clone, Copy)]
pub struct Flag {
    pub name: &'static str,
    /// Whether it is boolean, and so takes a value only after `=`.
    pub is_switch: bool,
    pub treatment: Treatment,
}

const fn unsupported(default: &'static str, reason: &'static str) -> Treatment {
    Unsupported { default, reason }
}

/// Names separated by spaces, and their treatment. A question mark follows the name of a boolean flag.
const TABLE: &[(&str, Treatment)] = &[
    ("name", Setting("node_id")),
    ("data-dir", Setting("data_dir")),
    ("wal-dir", Setting("storage.log_dir")),
    ("heartbeat-interval", Setting("raft.heartbeat_interval")),
    ("election-timeout", Setting("raft.election_timeout_min")),
    ("quota-backend-bytes", Setting("quota_bytes")),
    ("max-request-bytes", Setting("limits.max_value_bytes")),
    ("auto-compaction-retention", Setting("storage.history_max_age")),
    ("root-password-file", Setting("root_password_file")),
    ("open?", Setting("open")),
    ("log-level", Setting("log_level")),
    ("log-format", Setting("log_format")),
    ("warning-unary-request-duration", Setting("log_slow_request")),
    (
        "config-file listen-client-urls listen-client-http-urls advertise-client-urls listen-metrics-urls \
         listen-peer-urls initial-advertise-peer-urls initial-cluster initial-cluster-state auto-compaction-mode \
         max-txn-ops watch-progress-notify-interval log-outputs log-output debug? force-new-cluster? http-addr set \
         peer-tls-mixed? dry-run",
        Applied,
    ),
    (
        "cert-file key-file trusted-ca-file client-cert-auth? client-crl-file peer-cert-file peer-key-file \
         peer-trusted-ca-file peer-client-cert-auth? peer-crl-file tls-min-version tls-max-version cipher-suites \
         auth-token auth-token-ttl enable-grpc-gateway? auto-tls? peer-auto-tls? client-cert-allowed-cn \
         client-cert-allowed-hostname peer-cert-allowed-cn peer-cert-allowed-hostname",
        Security,
    ),
    (
        "snapshot-count snapshot-catchup-entries max-snapshots max-wals backend-batch-interval backend-batch-limit \
         backend-bbolt-freelist-type bootstrap-defrag-threshold-megabytes compaction-batch-limit \
         compaction-sleep-interval memory-mlock? txn-mode-write-with-shared-buffer? stop-grpc-service-on-defrag? \
         unsafe-no-fsync? initial-corrupt-check? corrupt-check-time compact-hash-check-enabled? compact-hash-check-time \
         enable-lease-checkpoint? enable-lease-checkpoint-persist? feature-gates initial-cluster-token pre-vote? \
         initial-election-tick-advance? strict-reconfig-check? max-learners downgrade-check-time \
         next-cluster-version-compatible? raft-read-timeout raft-write-timeout max-concurrent-streams \
         grpc-keepalive-min-time grpc-keepalive-interval grpc-keepalive-timeout socket-reuse-port? \
         socket-reuse-address? set-member-localaddr? cors bcrypt-cost client-cert-file client-key-file \
         peer-skip-client-san-verification? self-signed-cert-validity metrics enable-pprof? logger log-package-levels \
         enable-log-rotation? log-rotation-config-json warning-apply-duration enable-distributed-tracing? \
         distributed-tracing-address distributed-tracing-service-name distributed-tracing-instance-id \
         distributed-tracing-sampling-rate v2-deprecation proxy-failure-wait proxy-refresh-interval proxy-dial-timeout \
         proxy-write-timeout proxy-read-timeout discovery-fallback discovery-proxy discovery-srv-name \
         discovery-dial-timeout discovery-request-timeout discovery-keepalive-time discovery-keepalive-timeout \
         discovery-insecure-transport? discovery-insecure-skip-tls-verify? discovery-cert discovery-key \
         discovery-cacert discovery-user discovery-password",
        NoEffect,
    ),
    (
        "peer-client-cert-file peer-client-key-file",
        unsupported("", "a member presents --peer-cert-file in both directions; remove the flag"),
    ),
    ("ca-file peer-ca-file", unsupported("", "use --trusted-ca-file or --peer-trusted-ca-file")),
    (
        "host-whitelist",
        unsupported("*", "the Host header of remote clients is not checked; use TLS"),
    ),
    (
        "discovery discovery-srv discovery-token discovery-endpoints discovery-config",
        unsupported("", "list the members in --initial-cluster"),
    ),
    ("enable-v2?", unsupported("false", "only the v3 API is served")),
    ("enable-v2v3", unsupported("", "only the v3 API is served")),
    ("proxy", unsupported("off", "connect the clients to the members directly")),
];

/// The unsupported flags that etcd 3.7 no longer has. Like etcd, the node ignores them as variables and in the file.
pub const OBSOLETE: [&str; 5] = ["enable-v2", "enable-v2v3", "proxy", "ca-file", "peer-ca-file"];

fn all() -> impl Iterator<Item = Flag> {
    TABLE.iter().flat_map(|&(names, treatment)| {
        names.split(' ').map(move |name| Flag {
            name: name.trim_end_matches('?'),
            is_switch: name.ends_with('?'),
            treatment,
        })
    })
}

/// Returns the flag with this name. Many flags had the prefix `experimental-` in earlier releases.
pub fn find(name: &str) -> Option<Flag> {
    let name = name.trim_prefix("experimental-");
    all().find(|flag| flag.name == name)
}

/// Returns advice for an unknown name.
pub fn suggestion(name: &str) -> String {
    let nearest = all().map(|flag| (strsim::levenshtein(flag.name, name), flag.name)).min();
    match nearest {
        Some((..=3, name)) => format!("did you mean --{name}?"),
        _ => "--help lists the flags".to_owned(),
    }
}

/// The output of `-h`.
pub const SHORT_HELP: &str = "\
Run a ConureDB node in place of etcd

Usage: conure-db etcd [FLAG]...

Examples:
  conure-db etcd --data-dir data          run one member, on port 2379
  conure-db etcd --config-file etcd.yml   run with the file of an etcd member
  conure-db etcd --dry-run snapshot.db    rehearse a migration

Run a member:
  --name NAME, --data-dir DIR, --config-file PATH
  --listen-client-urls URLS, --advertise-client-urls URLS

Form a cluster:
  --listen-peer-urls URLS, --initial-advertise-peer-urls URLS
  --initial-cluster NAME=URL,..., --initial-cluster-state new|existing

Use TLS:
  --cert-file PATH, --key-file PATH, --trusted-ca-file PATH
  --peer-cert-file PATH, --peer-key-file PATH, --peer-trusted-ca-file PATH

Beyond etcd:
  --http-addr HOST:PORT       serve the HTTP API and the web console
  --root-password-file PATH   make a cluster require a login
  --set KEY=VALUE             change a node setting

The flags have etcd's meaning, and can be given as ETCD_* variables.
`--help` lists all of them, and docs/ETCD.md describes the differences.
";

pub fn help() -> String {
    let line = |Flag { name, treatment, .. }| match treatment {
        Setting(key) => format!("  --{name:<40}sets {key}\n"),
        Applied | Security => format!("  --{name}\n"),
        NoEffect => format!("  --{name:<40}no effect\n"),
        Unsupported { reason, .. } => format!("  --{name:<40}not supported: {reason}\n"),
    };
    format!(
        "Run a ConureDB node in place of etcd.\n\n\
         Usage: conure-db etcd [FLAG]...\n\n\
         The flags have etcd's meaning, and can be given as ETCD_* variables or in a --config-file. These are additions:\n\
         --http-addr HOST:PORT serves the HTTP API and the web console, --set KEY=VALUE changes a node setting,\n\
         --dry-run SNAPSHOT rehearses a migration with the other flags, while etcd still serves,\n\
         --root-password-file PATH (or ETCD_ROOT_PASSWORD) makes a cluster without users require a login,\n\
         --open lets --http-addr serve other machines while there are no users,\n\
         --peer-tls-mixed also allows peers without TLS, and --probe checks that a member runs in this container.\n\
         docs/ETCD.md describes the differences.\n\n{}",
        all().map(line).collect::<String>()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_help_has_only_real_flags() {
        let names = SHORT_HELP.split_whitespace().filter_map(|word| word.strip_prefix("--"));
        for name in names {
            assert!(all().any(|flag| flag.name == name), "{name}");
        }
    }

    #[test]
    fn every_flag_is_documented_under_its_treatment() {
        let page = include_str!("../../../../docs/ETCD.md");
        let section =
            |title| page.split("\n#").find(|it| it.lines().next() == Some(title)).unwrap();
        for Flag { name, treatment, .. } in all() {
            let section = section(match treatment {
                NoEffect => "## Flags without effect",
                Unsupported { .. } => "## Flags that stop the node",
                _ => "## Flags",
            });
            let is_family = |(at, _)| section.contains(&format!("`--{}-*`", &name[..at]));
            let is_listed = section.contains(&format!("`--{name}`"));
            assert!(is_listed || name.match_indices('-').any(is_family), "--{name}");
        }
    }
}
