//! Packaging: the systemd unit, the example configuration file, shell completions, man pages and the package's file
//! list.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

use clap::Parser;
use conure_base::config::{Cli, Config};
use settings::WITHOUT_DEFAULT;

use super::settings;

const UNIT: &str = include_str!("../../deploy/systemd/conure-db.service");
const EXAMPLE: &str = include_str!("../../deploy/conure-db.example.yml");
const MANIFEST: &str = include_str!("../../Cargo.toml");

/// The maximum exposure score, out of 10.0, that `systemd-analyze security` may give the unit. Lower is better, and the
/// tool rates a score below this one as "OK".
const MAX_EXPOSURE: &str = "2.0";

/// Returns the values of `key` in the unit, in order.
fn unit_values(key: &str) -> Vec<&'static str> {
    UNIT.lines().filter_map(|line| line.strip_prefix(key)?.strip_prefix('=')).collect()
}

/// Returns the example's settings as if uncommented, as pairs of `section.key` and value.
fn settings() -> Vec<(String, String)> {
    let mut section = String::new();
    let mut settings = Vec::new();
    for line in EXAMPLE.lines() {
        let is_nested = line.starts_with("  ");
        let line = line.trim_start();
        match line.strip_prefix('#') {
            None if line.is_empty() => {}
            None => {
                section = line
                    .strip_suffix(':')
                    .expect("a section name should end with a colon")
                    .to_owned()
            }
            Some(comment) if comment.is_empty() || comment.starts_with(' ') => {}
            Some(setting) => {
                let (key, value) = setting.split_once(": ").expect(line);
                let key = if is_nested { format!("{section}.{key}") } else { key.to_owned() };
                settings.push((key, value.to_owned()));
            }
        }
    }
    settings
}

fn load(yaml: &str) -> Config {
    let none = std::iter::empty();
    let config = Config::from_layers(Some(("example", yaml)), none, &Cli::default());
    let config = config.unwrap_or_else(|errors| panic!("{yaml}{errors}"));
    Config { origins: BTreeMap::new(), ..config }
}

#[test]
fn example_config_equals_defaults() {
    assert_eq!(load(EXAMPLE), Config::default());
}

#[test]
fn example_config_lists_every_setting_with_its_default() {
    let settings = settings();
    let mut defaults = String::new();
    for (key, value) in &settings {
        match WITHOUT_DEFAULT.contains(&key.as_str()) {
            // This setting also requires `tls_dir`.
            true if key == "https_addr" => {
                drop(load(&format!("{key}: {value}\ntls_dir: /etc/conuredb/tls\n")));
            }
            true => drop(load(&format!("{key}: {value}\n"))),
            false => defaults.push_str(&format!("{key}: {value}\n")),
        }
    }
    assert_eq!(load(&defaults), Config::default());

    let documented: BTreeSet<&str> = settings.iter().map(|(key, _)| key.as_str()).collect();
    assert_eq!(documented.len(), settings.len(), "a setting appears twice");
    for key in Config::keys() {
        // The file of `conure-db init` has these secrets, and the example only names them.
        let is_generated =
            key.starts_with("tls.") || ["root_password_hash", "encryption_key"].contains(&key);
        assert!(
            documented.contains(key) || is_generated && EXAMPLE.contains(key),
            "deploy/conure-db.example.yml does not mention {key}"
        );
    }
}

#[test]
fn unit_has_valid_command_line() {
    let [command] = unit_values("ExecStart")[..] else { panic!("expected one command") };
    let words: Vec<&str> = command.split_whitespace().collect();
    let cli = Cli::try_parse_from(&words).expect("the unit should use valid flags");
    let config = cli.config.unwrap();
    assert!(
        MANIFEST.contains(&format!("conf-files = [\"{config}\"]")),
        "{config} should be listed in the package"
    );
    assert!(MANIFEST.contains("\"target/release/conure-db\", \"usr/bin/\""));
    assert_eq!(words[0], "/usr/bin/conure-db");
    // `./data` is inside the state directory that systemd creates for the node.
    let [state] = unit_values("StateDirectory")[..] else { panic!("expected one directory") };
    assert_eq!(unit_values("WorkingDirectory"), [format!("%S/{state}")]);
    assert!(Config::default().data_dir.is_relative());
    // systemd must wait longer than the node takes to drain its requests.
    let [stop] = unit_values("TimeoutStopSec")[..] else { panic!("expected one timeout") };
    let stop = humantime::parse_duration(stop).unwrap();
    assert!(stop > Config::default().timeouts.shutdown * 2);
}

#[test]
#[ignore = "needs systemd-analyze"]
fn unit_passes_systemd_verify_and_security_checks() {
    let dir = tempfile::tempdir().unwrap();
    let unit = dir.path().join("conure-db.service");
    // The verifier checks that the binary exists, and it is not installed here.
    let local_unit = UNIT.replace("/usr/bin/conure-db", env!("CARGO_BIN_EXE_conure-db"));
    fs::write(&unit, local_unit).unwrap();
    let analyze = |arguments: &[&str]| {
        let output = Command::new("systemd-analyze")
            .args(arguments)
            .arg(&unit)
            .output()
            .expect("the program should start");
        let text = format!(
            "{}{}",
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        );
        (output.status.success(), text)
    };
    let (is_valid, report) = analyze(&["verify", "--man=no"]);
    let warnings: Vec<&str> =
        report.lines().filter(|line| line.contains("conure-db.service")).collect();
    assert!(is_valid && warnings.is_empty(), "{report}");
    let threshold = format!("--threshold={}", MAX_EXPOSURE.replace('.', ""));
    let (is_hardened, report) = analyze(&["security", "--offline=true", "--no-pager", &threshold]);
    assert!(is_hardened, "{report}");
}

#[test]
fn package_assets_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let (_, rest) = MANIFEST.split_once("\nassets = [\n").unwrap();
    let (assets, _) = rest.split_once("\n]\n").expect("the end of the list");
    let script = fs::read_to_string(root.join("deploy/deb.sh")).unwrap();
    for asset in assets.lines() {
        let source = asset.trim().trim_start_matches("[\"").split('"').next().expect(asset);
        match source.strip_prefix("target/") {
            None => match source.split_once('*') {
                None => assert!(root.join(source).exists(), "{source}"),
                Some((folder, suffix)) => {
                    let mut files = fs::read_dir(root.join(folder)).expect(source);
                    let has_suffix =
                        |name: &std::ffi::OsStr| name.to_string_lossy().ends_with(suffix);
                    assert!(files.any(|file| has_suffix(&file.unwrap().file_name())), "{source}");
                }
            },
            Some(built) if built.starts_with("release/") => {
                let program = format!("[[bin]]\nname = \"{}\"\n", &built["release/".len()..]);
                assert!(MANIFEST.contains(&program), "{source}");
            }
            Some(page) => {
                assert!(page.starts_with("package/") && script.contains("/dist\" target/package\n"))
            }
        }
    }
}

/// Runs a program, asserts that it succeeds, and returns its standard output.
fn stdout_of(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program)
        .args(arguments)
        .env_remove("CONURE_CONFIG")
        .output()
        .expect("the program should start");
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn completions_are_valid_in_bash() {
    assert_completions_are_valid(&["bash"]);
}

#[test]
#[ignore = "needs zsh fish"]
fn completions_are_valid_in_zsh_and_fish() {
    assert_completions_are_valid(&["zsh", "fish"]);
}

fn assert_completions_are_valid(shells: &[&str]) {
    let dir = tempfile::tempdir().unwrap();
    for (program, words) in [
        (env!("CARGO_BIN_EXE_conure-db"), ["demo", "check", "--raft-addr", "--no-shell"]),
        (env!("CARGO_BIN_EXE_conuresh"), ["history", "--if-absent", "--server", "transfer"]),
    ] {
        for shell in shells {
            let script = stdout_of(program, &["completions", shell]);
            // Fish writes options without their dashes.
            let is_in_script = |word: &str| script.contains(word.trim_start_matches('-'));
            assert!(words.iter().all(|word| is_in_script(word)), "{program} {shell}");
            let file = dir.path().join("script");
            fs::write(&file, script).unwrap();
            let parsed = Command::new(shell)
                .arg("-n")
                .arg(&file)
                .output()
                .expect("the shell should be installed");
            assert!(parsed.status.success(), "{shell}: {parsed:?}");
        }
    }
}

#[test]
fn both_binaries_write_man_pages_for_their_commands() {
    let dir = tempfile::tempdir().unwrap();
    let directory = dir.path().to_str().unwrap();
    for program in [env!("CARGO_BIN_EXE_conure-db"), env!("CARGO_BIN_EXE_conuresh")] {
        assert!(stdout_of(program, &["man"]).contains(".SH SYNOPSIS"));
        stdout_of(program, &["man", "--out", directory]);
    }
    for page in [
        "conure-db",
        "conure-db-check",
        "conure-db-demo",
        "conuresh",
        "conuresh-txn",
        "conuresh-top",
    ] {
        let text = fs::read_to_string(dir.path().join(format!("{page}.1"))).expect(page);
        assert!(text.contains(".SH NAME"), "{page}");
    }
    let shell = fs::read_to_string(dir.path().join("conuresh.1")).unwrap();
    assert!(shell.contains("CONURE_SERVER"), "{shell}");
    let put = fs::read_to_string(dir.path().join("conuresh-put.1")).unwrap();
    assert!(put.contains("if\\-absent") && put.contains("greeting"), "{put}");
}
