//! Tests of settings as editors, shells and other tools save and pass them.
#![allow(clippy::disallowed_methods)] // these tests need real files

use std::path::Path;

use super::*;

/// Loads the configuration from a file with these bytes.
fn load_file(bytes: &[u8]) -> Result<Config, ConfigErrors> {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(bytes).unwrap();
    let path = file.path().to_str().unwrap();
    Config::load(&Cli::parse_from(["conure-db", "--config", path]))
}

/// Loads the cluster secret from a file with these bytes.
fn load_secret(bytes: &[u8]) -> Result<Secret, ConfigErrors> {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(bytes).unwrap();
    let path = file.path().to_str().unwrap();
    let config = Config::load(&Cli::parse_from(["conure-db", "--cluster-secret-file", path]))?;
    Ok(config.cluster_secret.unwrap())
}

#[test]
fn surrounding_whitespace_and_quotes_are_trimmed() {
    for text in [
        "/srv/data",
        "\"/srv/data\"",
        "'/srv/data'",
        "/srv/data\r",
        "/srv/data ",
        "\u{feff}/srv/data\n",
    ] {
        let config = load("", &[("CONURE_DATA_DIR", text)], &[]).unwrap();
        assert_eq!(config.data_dir, PathBuf::from("/srv/data"), "{text:?}");
        assert_eq!(load("", &[], &["--data-dir", text]).unwrap().data_dir, config.data_dir);
        assert!(config.warnings.is_empty(), "{:?}", config.warnings);
    }
    let env = [
        ("CONURE_NODE_ID", "\"n1\"\r"),
        ("CONURE_HTTP_ADDR", "':8082'"),
        ("CONURE_SEEDS", "\"a:1, b:2\""),
        ("CONURE_LIMITS__MAX_CONNECTIONS", "\"7\""),
        ("CONURE_BOOTSTRAP", "'False' "),
        ("CONURE_RAFT_ADVERTISE_ADDR", "\"\""),
        ("CONURE_TIMEOUTS__WRITE", "\"2s\""),
    ];
    let config = load("", &env, &[]).unwrap();
    assert_eq!((config.node_id.as_str(), config.http_addr.port), ("n1", 8082));
    assert_eq!((config.seeds.len(), config.limits.max_connections), (2, 7));
    assert_eq!((config.bootstrap, config.raft_advertise_addr), (Some(false), None));
    assert_eq!(config.timeouts.write, Duration::from_secs(2));
}

#[test]
fn unexpanded_or_garbled_path_is_refused() {
    for (path, expected) in [
        ("“/srv/conure”", "in curly quotes: use straight quotes or none"),
        ("~/conure", "but only a shell expands the ~: write the full path"),
        ("$HOME/conure", "only a shell expands $HOME"),
        ("/srv/${NODE}", "only a shell expands ${NODE}"),
        ("/srv/a\tb", "contains control characters or invalid UTF-8"),
        ("caf\u{fffd}", "contains control characters or invalid UTF-8"),
    ] {
        for key in ["data_dir", "cluster_secret_file"] {
            let message = errors("", &[], &["--set", &format!("{key}={path}")]);
            assert!(message.starts_with(&format!("flag --set: {key} is ")), "{message}");
            assert!(message.contains(expected), "{path}: {message}");
        }
    }
    assert_eq!(load("data_dir: ./~a$b", &[], &[]).unwrap().data_dir, PathBuf::from("./~a$b"));
}

#[test]
fn existing_literal_directory_is_used_with_warning() {
    let home = tempfile::tempdir().unwrap();
    let intended = home.path().join("data").to_str().unwrap().to_owned();
    let curly = home.path().join("data”").to_str().unwrap().to_owned();
    for (literal, other) in
        [(format!("{intended}\r"), intended.as_str()), (curly, "would be refused")]
    {
        let env = [("CONURE_DATA_DIR", literal.as_str())];
        std::fs::create_dir(&literal).unwrap();
        let without_node = load("", &env, &[]).map(|config| config.data_dir);
        assert_ne!(without_node.ok(), Some(PathBuf::from(&literal)));

        std::fs::File::create(Path::new(&literal).join(crate::types::IDENTITY_FILE)).unwrap();
        let config = load("", &env, &[]).unwrap();
        assert_eq!(config.data_dir, PathBuf::from(&literal));
        let [warning] = &config.warnings[..] else { panic!("{:?}", config.warnings) };
        assert!(warning.starts_with("environment variable CONURE_DATA_DIR: data_dir is "));
        assert!(warning.contains(&format!("{literal:?}")) && warning.contains(other), "{warning}");
        assert_eq!(load(&config.to_yaml(), &[], &[]).unwrap().data_dir, config.data_dir);
    }
}

#[test]
fn settings_file_tolerates_encodings_and_line_endings() {
    let text = "\u{feff}node_id: n2\r\nlimits.max_connections: 7\r\n";
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [
        &b"# my node\nnode_id: n2\nlimits:\n  max_connections: 7\n"[..],
        b"\xef\xbb\xbf# my node\r\nnode_id: n2\r\nlimits:\r\n  max_connections: 7\r\n",
        b"# my node\rnode_id: n2\rlimits:\r  max_connections: 7\r",
        b"# my node\nnode_id:\tn2\nlimits:\n  max_connections: \t 7",
        b"\xef\xbb\xbfnode_id: n2\nlimits.max_connections:\t\t7",
        &utf16,
    ] {
        let config =
            load_file(bytes).unwrap_or_else(|why| panic!("{}: {why}", bytes.escape_ascii()));
        assert_eq!((config.node_id.as_str(), config.limits.max_connections), ("n2", 7));
    }
    let copied =
        load_file("limits:\n  max_connections: 7\nnode_id:\u{a0}n2\n".as_bytes()).unwrap_err();
    assert!(copied.to_string().contains("non-breaking space in line 3"), "{copied}");
}

#[test]
fn non_utf8_file_reports_its_encoding() {
    let utf16: Vec<u8> = "node_id: n2".encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (bytes, expected) in [
        (&utf16[..], "line 1 is not UTF-8 text; save the file as UTF-8"),
        (b"# B\xfcro\nnode_id: n2\n", "line 1 is not UTF-8 text"),
        (b"\x1f\x8b\x08\x00", "without compression"),
    ] {
        let message = load_file(bytes).unwrap_err().to_string();
        assert!(message.contains(expected), "{message}");
        let message = load_secret(bytes).unwrap_err().to_string();
        assert!(message.contains(expected) && message.contains("base64"), "{message}");
    }
}

#[test]
fn secret_is_identical_from_every_source() {
    let secret_of = |config: Result<Config, ConfigErrors>| config.unwrap().cluster_secret.unwrap();
    for secret in [
        secret_of(load("", &[], &["--cluster-secret", "correct horse"])),
        secret_of(load("", &[("CONURE_CLUSTER_SECRET", "correct horse\n")], &[])),
        secret_of(load("", &[("CONURE_CLUSTER_SECRET", "\"correct horse\"")], &[])),
        secret_of(load("cluster_secret: |\n  correct horse\n", &[], &[])),
        load_secret(b"correct horse").unwrap(),
        load_secret(b"correct horse \n").unwrap(),
        load_secret(b"\xef\xbb\xbfcorrect horse\r\n").unwrap(),
    ] {
        assert_eq!(secret.expose(), b"correct horse", "{}", secret.expose_literal().escape_ascii());
    }
}

#[test]
fn misleading_values_produce_warnings() {
    for (line, key, value, warning) in [
        (
            "storage: {history_max_age: 30M}",
            "storage.history_max_age",
            "2years 6months 1h 26m 24s",
            "where M means months: write 78900480s for the same duration, or m for minutes",
        ),
        (
            "limits: {max_header_bytes: 1MiB}",
            "limits.max_header_bytes",
            "131072",
            "is 1048576, but values above 131072 have no effect",
        ),
        (
            "log_level: info;conuredb::http=debug",
            "log_level",
            "\"info\"",
            "invalid log target \"info;conuredb::http\" at byte 0: separate directives with commas",
        ),
    ] {
        let config = load(line, &[], &[]).unwrap();
        let setting = settings::all().find(|setting| setting.key == key).unwrap();
        assert_eq!((setting.show)(&config).as_deref(), Some(value), "{line}");
        let [reported] = &config.warnings[..] else { panic!("{:?}", config.warnings) };
        assert!(reported.starts_with(&format!("file conure.yml: {key} is ")), "{reported}");
        assert!(reported.contains(warning), "{reported}");
        assert_eq!(load(&config.to_yaml(), &[], &[]).unwrap().warnings, [""; 0]);
    }
    assert!(errors("barrier_timeout: 5M", &[], &[]).contains("the unit M is ambiguous"));
}
