//! Tests of the configuration: precedence of sources, error messages and printed output.

use std::io::Write;

use clap::Parser;

use super::settings;
use super::*;

mod encodings;

/// Loads from a file's text, variables and flags.
fn load(yaml: &str, env: &[(&str, &str)], flags: &[&str]) -> Result<Config, ConfigErrors> {
    let cli = Cli::parse_from(std::iter::once(&"conure-db").chain(flags));
    let env = env.iter().map(|(name, text)| (name.to_string(), text.to_string()));
    Config::from_layers(Some(("conure.yml", yaml)), env, &cli)
}

/// Returns the errors of `load`, one per line.
fn errors(yaml: &str, env: &[(&str, &str)], flags: &[&str]) -> String {
    load(yaml, env, flags).unwrap_err().to_string()
}

#[test]
fn defaults_apply_without_any_source() {
    assert_eq!(load("", &[], &[]).unwrap(), Config::default());
    assert_eq!(load("# nothing\n---\n\nlimits:\n", &[], &[]).unwrap(), Config::default());
    let config = Config::default();
    config.check().unwrap();
    assert!(config.bootstraps());
    assert_eq!(config.raft_advertise().to_string(), "127.0.0.1:7001");
    assert_eq!(config.http_advertise().to_string(), "http://127.0.0.1:8081");
    assert_eq!(config.http_addr.listen_on(), ["[::]:8081", "0.0.0.0:8081"]);
}

#[test]
fn flags_override_environment_which_overrides_file() {
    let yaml = "node_id: file\ndata_dir: file\nlog_format: json\n\
                limits:\n  max_value_bytes: 1024\n  max_connections: 5\n  max_inflight_reads: 3\n";
    let env = [
        ("CONURE_NODE_ID", "env"),
        ("CONURE_DATA_DIR", "env"),
        ("CONURE_LIMITS__MAX_VALUE_BYTES", "2KiB"),
        ("CONURE_LIMITS__MAX_CONNECTIONS", "6"),
    ];
    let flags = ["--node-id", "flag", "--set", "limits.max_connections=7"];
    let config = load(yaml, &env, &flags).unwrap();
    assert_eq!(config.node_id, "flag");
    assert_eq!(config.data_dir, PathBuf::from("env"));
    assert_eq!(config.log_format, LogFormat::Json);
    assert_eq!(config.limits.max_value_bytes, 2048);
    assert_eq!(config.limits.max_connections, 7);
    assert_eq!(config.limits.max_inflight_reads, 3);
    assert_eq!(config.origins["node_id"], "flag --node-id");
    assert_eq!(config.origins["data_dir"], "environment variable CONURE_DATA_DIR");
    assert_eq!(config.origins["log_format"], "file conure.yml");
    assert!(!config.origins.contains_key("raft_addr"));
}

#[test]
fn lists_are_replaced_not_merged() {
    let yaml = "seeds: [http://a:1, 'b:2', http://c:3]";
    let seeds = |config: Config| {
        config.seeds.iter().map(|seed| seed.to_string()).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(seeds(load(yaml, &[], &[]).unwrap()), "http://a:1 http://b:2 http://c:3");
    let env = [("CONURE_SEEDS", "http://d:4, e:5,")];
    assert_eq!(seeds(load(yaml, &env, &[]).unwrap()), "http://d:4 http://e:5");
    assert_eq!(seeds(load(yaml, &env, &["--seeds", "f:6"]).unwrap()), "http://f:6");
}

#[test]
fn explicit_bootstrap_is_distinguished_from_default() {
    let bootstrap = |flags: &[&str]| load("", &[], flags).map(|c| (c.bootstrap, c.bootstraps()));
    assert_eq!(bootstrap(&[]).unwrap(), (None, true));
    assert_eq!(bootstrap(&["--bootstrap"]).unwrap(), (Some(true), true));
    assert_eq!(bootstrap(&["--bootstrap=false"]).unwrap(), (Some(false), false));
    assert_eq!(bootstrap(&["--seeds=a:1"]).unwrap(), (None, false));
    assert_eq!(bootstrap(&["--seeds=a:1", "--bootstrap=false"]).unwrap(), (Some(false), false));
    assert_eq!(bootstrap(&["--seeds=a:1", "--bootstrap"]).unwrap(), (Some(true), true));
    assert_eq!(bootstrap(&["--cluster=a:1,b:1"]).unwrap(), (None, false));
    for other_flag in ["--seeds=b:2", "--bootstrap", "--bootstrap=false"] {
        let refused = bootstrap(&["--cluster=a:1", other_flag]).unwrap_err().to_string();
        assert!(
            refused.contains("the cluster list already determines which node bootstraps"),
            "{refused}"
        );
    }
}

#[test]
fn unknown_key_reports_source_and_suggestion() {
    assert_eq!(
        errors("node-id: a\nlimits:\n  max_valeu_bytes: 1\nzebra: 1\n", &[], &[]),
        "file conure.yml: unknown setting \"limits.max_valeu_bytes\"; did you mean \"limits.max_value_bytes\"?\n\
         file conure.yml: unknown setting \"node-id\"; did you mean \"node_id\"?\n\
         file conure.yml: unknown setting \"zebra\"; `conure-db --check-config` lists all settings"
    );
    assert_eq!(
        errors("", &[("CONURE_LIMITS_MAX_VALUE_BYTES", "1")], &[]),
        "environment variable CONURE_LIMITS_MAX_VALUE_BYTES: unknown setting \"limits_max_value_bytes\"; did \
         you mean \"limits.max_value_bytes\"?"
    );
    assert_eq!(
        errors("", &[], &["--set", "cache_bytes=1"]),
        "flag --set: unknown setting \"cache_bytes\"; did you mean \"storage.cache_bytes\"?"
    );
    assert!(errors("limits: 5", &[], &[]).contains("unknown setting \"limits\""));
}

#[test]
fn unrelated_variables_are_ignored() {
    let env = [
        ("CONURE_SERVER", "http://a:1"),
        ("CONURE_CA", "certs/ca.crt"),
        ("CONURE_CERT", "certs/ada/tls.crt"),
        ("CONURE_KEY", "certs/ada/tls.key"),
        ("CONURE_TOKEN", "conure_x"),
        ("CONURE_CONFIG", "/etc/conure.yml"),
        ("CONURE_SEEDS", ""),
        ("CONURE_DB_SERVICE_HOST", "10.0.0.1"),
        ("CONURE_DB_SERVICE_PORT_HTTP", "8081"),
        ("CONURE_DB_PORT", "tcp://10.0.0.1:8081"),
        ("CONURE_DB_PORT_8081_TCP_ADDR", "10.0.0.1"),
        // A service called conure-http.
        ("CONURE_HTTP_SERVICE_HOST", "10.0.0.2"),
        ("CONURE_HTTP_PORT", "tcp://10.0.0.2:8081"),
        // A linked container, with ports and without.
        ("CONURE_1_PORT", "tcp://10.0.0.3:8081"),
        ("CONURE_1_PORT_8081_TCP_PROTO", "tcp"),
        ("CONURE_2_NAME", "/me/conure-2"),
        ("CONURE_2_ENV_CONURE_DATA_DIR", "/data"),
        ("PATH", "/bin"),
    ];
    assert_eq!(load("", &env, &[]).unwrap(), Config::default());
}

#[test]
fn misspelt_variable_is_not_mistaken_for_service_variable() {
    for (variable, suggested) in [
        ("CONURE_HTTP_PORT", "http_addr"),
        ("CONURE_PORT", "http_addr"),
        ("CONURE_RAFT_PORT", "raft_addr"),
        ("CONURE_HTTP_ADDR_TCP", ""),
    ] {
        // A service with a matching name also exists.
        let env = [("CONURE_HTTP_SERVICE_HOST", "10.0.0.2"), (variable, "9081")];
        let message = errors("", &env, &[]);
        assert!(message.starts_with(&format!("environment variable {variable}: unknown setting")));
        assert!(suggested.is_empty() || message.ends_with(&format!("did you mean {suggested:?}?")));
    }
}

#[test]
fn invalid_value_reports_actual_and_expected() {
    for (line, expected) in [
        ("node_id: a b", "node_id is \"a b\"; expected 1 to 64 characters from A-Z"),
        ("node_id: 007", "node_id is 7 without quotes, which YAML does not read as a string"),
        ("node_id:", "node_id has no value"),
        ("node_id: ''", "node_id is empty"),
        ("node_id: [a]", "node_id is a list"),
        ("node_id: {a: b}", "node_id is a section"),
        ("raft_addr: node1", "raft_addr is \"node1\": missing port; expected a host and port"),
        ("raft_addr: node1:x", "invalid port \"x\": expected a number"),
        ("http_advertise_addr: ftp://a:1", "unsupported scheme \"ftp\""),
        ("seeds: a:1,b", "seeds is \"b\": missing port"),
        ("bootstrap: maybe", "bootstrap is maybe, which is not a boolean"),
        (
            "barrier_timeout: 3",
            "barrier_timeout is 3 without a unit; expected a duration, such as 3s",
        ),
        ("barrier_timeout: fast", "barrier_timeout has the invalid duration \"fast\""),
        ("timeouts: {write: 0s}", "timeouts.write is 0s, outside the range 1ms to 1h"),
        ("follower_mode: ask", "follower_mode is \"ask\"; expected forward or redirect"),
        ("log_format: xml", "log_format is \"xml\"; expected text or json"),
        ("log_level: inof", "log_level is \"inof\": unknown log level \"inof\""),
        ("log_level: 'info,http=trac'", "unknown log level \"trac\""),
        (
            "limits: {max_value_bytes: 1023}",
            "limits.max_value_bytes is 1023, outside the range 1024 to 67108864",
        ),
        ("limits: {max_value_bytes: 65MiB}", "is 68157440, outside the range 1024 to 67108864"),
        (
            "limits: {max_value_bytes: -1}",
            "limits.max_value_bytes is -1, which is not a non-negative integer",
        ),
        ("limits: {max_value_bytes: 8MX}", "is 8MX, which is not a number with a unit such as KiB"),
        ("limits: {max_value_bytes: '8,5MiB'}", "is 8,5MiB, which is not a number with a unit"),
        ("limits: {max_value_bytes: '2048.5'}", "is 2048.5, which is not a non-negative integer"),
        ("limits: {max_value_bytes: 0.5B}", "is 0.5B, which is not a non-negative integer"),
        ("limits: {max_value_bytes: +1\u{a0}GiB}", "is 1073741824, outside the range"),
        ("limits: {max_value_bytes: 16EiB}", "is 16EiB, which is too large"),
        ("limits: {max_value_bytes: 1TiB}", "is 1099511627776, outside the range"),
        ("limits: {max_value_bytes: 512Mi}", "is 536870912, outside the range"),
        ("limits: {max_value_bytes: 1.5 GB}", "is 1500000000, outside the range"),
        (
            "limits: {max_value_bytes: 8e6}",
            "is 8000000 with a decimal point or an exponent, which is not an integer",
        ),
        (
            "limits: {max_value_bytes: many}",
            "is many, which is not a non-negative integer; expected a size",
        ),
        ("limits: {max_value_bytes: true}", "is true without quotes"),
        ("limits: {max_connections: 0}", "limits.max_connections is 0, outside the range 1"),
        ("storage: {cache_bytes: 1.5}", "is 1.5 with a decimal point"),
        ("cluster_secret: ''", "cluster_secret is empty"),
    ] {
        let errors = errors(line, &[], &[]);
        assert!(errors.starts_with("file conure.yml: "), "{line}: {errors}");
        assert!(errors.contains(expected), "{line}: {errors}");
        assert_eq!(errors.lines().count(), 1, "{line}: {errors}");
    }
}

#[test]
fn conflicting_settings_are_refused_with_remedy() {
    for (flags, expected) in [
        (&["--raft-addr=:7001", "--seeds=a:1"][..], "set raft_advertise_addr to the host and port"),
        (&["--raft-addr=0.0.0.0:7001", "--join"], "peers cannot connect to 0.0.0.0:7001"),
        (&["--raft-addr=:7001", "--raft-advertise-addr=[::]:7001"], "raft_advertise_addr (flag"),
        (&["--http-advertise-addr=0.0.0.0:1"], "clients cannot connect to http://0.0.0.0:1"),
        (&["--seeds=0.0.0.0:1"], "give the host of each seed"),
        (&["--http-addr=:7001"], "both listen on port 7001"),
        (&["--etcd-addr=:8081"], "both listen on port 8081"),
        (&["--etcd-advertise-url=0.0.0.0:1"], "clients cannot connect to http://0.0.0.0:1"),
        (&["--cluster-secret=a", "--cluster-secret-file=b"], "the secret is given twice"),
        (
            &["--set=raft.election_timeout_min=600ms", "--set=raft.election_timeout_max=600ms"],
            "equal timeouts split votes",
        ),
        (&["--set=raft.heartbeat_interval=501ms"], "one late heartbeat would start an election"),
        (
            &["--set=limits.max_value_bytes=16MiB"],
            "set storage.log_segment_bytes to at least 1MiB more",
        ),
        (&["--set=storage.log_segment_bytes=16000001"], "not a multiple of 4096"),
        (&["--set=membership.remove_dead_after=9s"], "a restarting node would be removed"),
        (&["--set=node_id=a", "--node-id=b"], "node_id is given twice"),
    ] {
        let errors = errors("", &[], flags);
        assert!(errors.contains(expected), "{flags:?}: {errors}");
        assert_eq!(errors.lines().count(), 1, "{flags:?}: {errors}");
    }
}

#[test]
fn unset_election_timeout_follows_the_other_and_keeps_earlier_configurations_valid() {
    // All but the first two were valid with the defaults of release 0.2: 100ms, 300ms and 600ms.
    for (yaml, expected_ms) in [
        ("election_timeout_min: 3s", (3_000, 6_000)),
        ("election_timeout_min: 45s", (45_000, 60_000)),
        ("heartbeat_interval: 150ms", (1_000, 2_000)),
        ("lease_clock_drift: 299ms", (1_000, 2_000)),
        ("election_timeout_min: 200ms", (200, 600)),
        ("election_timeout_min: 300ms", (300, 600)),
        ("election_timeout_min: 599ms", (599, 1_198)),
        ("election_timeout_max: 301ms, heartbeat_interval: 150ms", (300, 301)),
        ("election_timeout_max: 600ms, lease_clock_drift: 299ms", (300, 600)),
        ("election_timeout_max: 1001ms", (500, 1_001)),
        ("election_timeout_max: 10s", (1_000, 10_000)),
        ("election_timeout_min: 250ms, election_timeout_max: 260ms", (250, 260)),
    ] {
        let config = load(&format!("raft: {{ {yaml} }}"), &[], &[]).expect(yaml);
        let (min, max) = (config.raft.election_timeout_min, config.raft.election_timeout_max);
        assert_eq!((min.as_millis(), max.as_millis()), expected_ms, "{yaml}");
        assert_eq!(load(&config.to_yaml(), &[], &[]).expect(yaml).raft, config.raft, "{yaml}");
    }
}

#[test]
fn http_advertise_defaults_to_raft_advertise_host() {
    let config = load("", &[], &["--raft-addr=:7001", "--raft-advertise-addr=node1:7101"]).unwrap();
    assert_eq!(config.raft_advertise().to_string(), "node1:7101");
    assert_eq!(config.http_advertise().to_string(), "http://node1:8081");
    let config = load("", &[], &["--http-addr=node9:80"]).unwrap();
    assert_eq!(config.http_advertise().to_string(), "http://node9:80");
}

#[test]
fn etcd_port_is_optional_and_has_an_advertised_url() {
    let config = load("", &[], &["--http-addr=:2379"]).expect("the etcd port is optional");
    assert!(config.is_etcd_port_taken() && !config.requires_etcd());
    assert!(!Config::default().is_etcd_port_taken());
    let printed = Config::default().to_yaml();
    assert!(!load(&printed, &[], &[]).unwrap().requires_etcd(), "{printed}");

    let config = load("etcd_addr: none", &[], &[]).unwrap();
    assert_eq!((&config.etcd_addr, config.etcd_advertise()), (&None, None));
    let url = |flags| load("", &[], flags).unwrap().etcd_advertise();
    let advertised = |flags| url(flags).unwrap().to_string();
    assert_eq!(advertised(&["--etcd-addr=:3379"]), "http://127.0.0.1:3379");
    assert_eq!(advertised(&["--etcd-addr=db:3379", "--tls-dir=/tls"]), "https://db:3379");
    assert_eq!(advertised(&["--etcd-advertise-url=http://a:1"]), "http://a:1");
}

#[test]
fn all_errors_are_reported_together() {
    let errors =
        errors("zebra: 1\nnode_id: ''\n", &[("CONURE_LOG_FORMAT", "x")], &["--http-addr=x"]);
    assert_eq!(errors.lines().count(), 4, "{errors}");
}

#[test]
fn file_must_be_yaml_mapping() {
    for text in ["node_id: [", "- a\n- b\n", "just text", "node_id: a\nnode_id: b\n"] {
        let errors = errors(text, &[], &[]);
        assert!(errors.starts_with("file conure.yml is not YAML"), "{text}: {errors}");
    }
}

#[test]
fn printed_configuration_round_trips() {
    let yaml = "node_id: n.1\ndata_dir: '/a \"b\"\\c'\nraft_addr: '[::1]:7001'\nseeds: [a:1, b:2]\n\
                log_level: info,conuredb::http=debug\nbarrier_timeout: 1m 30s 5ms\nfollower_mode: redirect\n\
                log_format: json\nbootstrap: false\ncluster_secret_file: /s\n\
                limits:\n  max_value_bytes: 3MiB\nraft.keep_log_entries: 0\n";
    for config in [Config::default(), load(yaml, &[], &[]).unwrap()] {
        let printed = config.to_yaml();
        let again = load(&printed, &[], &[]).unwrap();
        let values =
            |config: &Config| settings::all().map(|s| (s.show)(config)).collect::<Vec<_>>();
        assert_eq!(values(&again), values(&config), "{printed}");
        assert_eq!(again.bootstrap, config.bootstrap);
    }
}

#[test]
fn a_secret_is_never_shown() {
    let config = load("cluster_secret: hunter2", &[], &[]).unwrap();
    assert_eq!(config.cluster_secret.as_ref().unwrap().expose(), b"hunter2");
    assert!(!format!("{config:?}").contains("hunter2"));
    assert!(config.to_yaml().contains("# cluster_secret: (set, not shown)"));
    assert!(!config.to_yaml().contains("hunter2"));
    let rotating = load("cluster_secret: new\nformer_cluster_secret: hunter2", &[], &[]).unwrap();
    assert!(rotating.to_yaml().contains("# former_cluster_secret: (set, not shown)"));
    assert!(!errors("cluster_secret: 52341", &[], &[]).contains("52341"));
    assert!(!errors("cluster_secret: [hunter2]", &[], &[]).contains("hunter2"));
}

#[test]
fn secret_file_is_read_and_missing_files_are_reported() {
    let mut secret = tempfile::NamedTempFile::new().unwrap();
    writeln!(secret, "hunter2").unwrap();
    let path = secret.path().to_str().unwrap();
    let load = |flags: &[&str]| Config::load(&Cli::parse_from(["conure-db"].iter().chain(flags)));
    let config = load(&["--cluster-secret-file", path]).unwrap();
    assert_eq!(config.cluster_secret, Some(Secret::new("hunter2")));
    config.check().unwrap();

    let missing = load(&["--cluster-secret-file", "/nowhere/s"]).unwrap_err().to_string();
    assert!(missing.contains("cannot read /nowhere/s"), "{missing}");
    let missing = load(&["--config", "/nowhere/c.yml"]).unwrap_err().to_string();
    assert!(missing.contains("cannot read /nowhere/c.yml, set by --config"), "{missing}");
}

#[test]
fn every_top_level_setting_has_a_flag() {
    use clap::CommandFactory;
    Cli::command().debug_assert();
    // Other users of a machine can see flags.
    let secrets = ["root_password_hash", "encryption_key"];
    for setting in settings::all().filter(|it| !it.key.contains('.') && !secrets.contains(&it.key))
    {
        let flag = setting.key.replace('_', "-");
        let known = Cli::command().get_arguments().any(|arg| arg.get_long() == Some(&flag));
        assert!(known, "--{flag}");
    }
}
