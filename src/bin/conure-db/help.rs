//! The layout of the help: one screen for `-h`, and all flags by topic for `--help`.

use std::ffi::OsString;

use clap::Command;

const SHORT_HELP: &str = "\
Run a node of ConureDB, a distributed key-value store

Usage: conure-db [OPTIONS] | conure-db COMMAND [ARGUMENTS]

Examples:
  conure-db demo                   try a cluster of three nodes, with a prompt
  conure-db --data-dir ./data      run one node, at http://localhost:8081
  conure-db init one two three     write the settings of a secure cluster

Run a node:
  --config PATH             YAML file with settings
  --data-dir DIR            directory for all data [default: ./data]
  --http-addr HOST:PORT     address for clients [default: :8081]
  --open                    serve other machines although there are no users
  --set KEY=VALUE           any other setting
  --check-config            print the effective settings, then exit
  etcd, kvs, metastore      in place of that program, with its flags and files

Form a cluster:
  --node-id NAME            unique name of this node [default: node1]
  --raft-addr HOST:PORT     address for other nodes [default: 127.0.0.1:7001]
  --cluster HOST:PORT,...   Raft addresses of all nodes of a new cluster
  --seeds URLS              HTTP addresses of a running cluster to join

Back up and restore:
  --backup-to LOCATION      back up continuously to a directory or a bucket
  backups, verify-backup    list what a backup can restore; test it
  restore                   create a data directory from a backup

Repair a stopped node:
  check, inspect            look for corruption; dump the files
  recover, confirm-recovery rebuild a cluster that has lost its quorum

Set up:
  init, cert                write a file for each machine; issue certificates
  completions, man          create shell completions and man pages

`conure-db --help` lists all options and commands, and `conure-db COMMAND -h`
those of a command. To read and write keys, use `conuresh`.";

/// The headings of `--help`, with the ids of their flags.
const TOPICS: &[(&str, &[&str])] = &[
    (
        "Node",
        &[
            "config",
            "check_config",
            "set",
            "node_id",
            "data_dir",
            "quota_bytes",
            "memory_bytes",
            "memory_request_bytes",
            "backup_to",
            "eventual",
            "workers",
        ],
    ),
    (
        "Clients",
        &[
            "http_addr",
            "https_addr",
            "http_advertise_addr",
            "etcd_addr",
            "etcd_advertise_url",
            "bare_http_addr",
            "console",
            "http_origins",
            "http_hosts",
            "follower_mode",
            "barrier_timeout",
        ],
    ),
    (
        "Cluster",
        &[
            "raft_addr",
            "raft_advertise_addr",
            "cluster",
            "seeds",
            "bootstrap",
            "join",
            "exit_when_removed",
        ],
    ),
    (
        "Security",
        &[
            "open",
            "trust_gateway",
            "local_status",
            "drop_protections",
            "tls_dir",
            "tls_mixed",
            "plain_http",
            "client_cert_auth",
            "root_password_file",
            "admin_token_file",
            "cluster_secret_file",
            "cluster_secret",
            "cluster_secret_mixed",
            "former_cluster_secret_file",
            "former_cluster_secret",
            "encryption_key_file",
            "encryption_key_command",
        ],
    ),
    ("Logging", &["log_level", "log_format", "log_slow_request", "audit"]),
    ("Tests", &["temporary", "print_addresses"]),
];

/// Sorts the flags of a node under their headings.
pub fn grouped(mut command: Command) -> Command {
    for (heading, flags) in TOPICS {
        for (position, id) in flags.iter().enumerate() {
            command =
                command.mut_arg(id, |flag| flag.help_heading(heading).display_order(position));
        }
    }
    command
}

/// Replaces the program's own help with the short one, if that is what `arguments` ask for.
pub fn with_short_help(command: Command, arguments: &[OsString]) -> Command {
    if arguments.iter().any(|argument| argument == "-h") {
        command.override_help(SHORT_HELP)
    } else {
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flag_has_a_heading() {
        for flag in crate::command().get_arguments() {
            assert!(flag.get_help_heading().is_some(), "{}", flag.get_id());
        }
    }

    #[test]
    fn short_help_has_every_command_and_only_real_flags() {
        let (command, words) =
            (crate::command(), Vec::from_iter(SHORT_HELP.split([' ', ',', '\n', '`'])));
        for subcommand in command.get_subcommands() {
            assert!(words.contains(&subcommand.get_name()), "{subcommand}");
        }
        for name in
            words.iter().filter_map(|word| word.strip_prefix("--")).filter(|name| *name != "help")
        {
            assert!(command.get_arguments().any(|flag| flag.get_long() == Some(name)), "{name}");
        }
    }
}
