//! Checks the documentation against the code: settings and their defaults, metrics, error codes, file format versions
//! and link targets.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::Duration;

use conure_base::config::{Cli, Config};
use conure_base::memory::MemoryPlan;
use conure_storage::storage::versions::{self, Versions};
use conuredb::metrics::Metrics;
use conuredb::types::{QuotaLimits, QuotaUse};
use settings::WITHOUT_DEFAULT;

use super::settings;

const CONFIGURATION: &str = include_str!("../../docs/CONFIGURATION.md");
const API: &str = include_str!("../../docs/API.md");
const FORMAT: &str = include_str!("../../docs/FORMAT.md");
const METRICS: &str = include_str!("../../docs/METRICS.md");

/// Returns the cells of every table row that begins with inline code.
fn rows(page: &str) -> Vec<Vec<&str>> {
    let rows = page.lines().filter(|line| line.starts_with("| `"));
    rows.map(|row| row.trim_matches('|').split(" | ").map(str::trim).collect()).collect()
}

fn inline_code(cell: &str) -> Option<&str> {
    cell.strip_prefix('`')?.strip_suffix('`')
}

/// Returns the dotted keys of the YAML that the binary prints.
fn keys_of(yaml: &str) -> BTreeSet<String> {
    let mut section = String::new();
    let mut keys = BTreeSet::new();
    for line in yaml.lines() {
        let is_nested = line.starts_with("  ");
        let (name, rest) = line.trim_start_matches([' ', '#']).split_once(':').expect(line);
        match (is_nested, rest.is_empty()) {
            (false, true) => section = format!("{name}."),
            (false, false) => keys.extend([name.to_owned()]),
            (true, _) => keys.extend([format!("{section}{name}")]),
        }
    }
    keys
}

#[test]
fn settings_tables_match_keys_and_defaults() {
    let mut defaults = String::new();
    let mut keys = BTreeSet::new();
    for row in rows(CONFIGURATION) {
        let [key, flag, variable, default, _meaning] = row[..] else { panic!("cells: {row:?}") };
        let key = inline_code(key).expect("the key is inline code");
        assert!(keys.insert(key.to_owned()), "{key} is listed twice");

        if key.starts_with("tls.") {
            assert_eq!([flag, variable, default], ["file only", "", "none"], "{key}");
            continue;
        }
        let flag = inline_code(flag).expect("the flag is inline code");
        let own_flag = format!("--{}", key.replace('_', "-"));
        let is_secret = ["root_password_hash", "encryption_key"].contains(&key);
        let expected = if key.contains('.') || is_secret { "--set" } else { &own_flag };
        assert_eq!(flag.trim_end_matches("[=BOOL]"), expected);

        let expected_variable = format!("CONURE_{}", key.to_ascii_uppercase().replace('.', "__"));
        assert_eq!(inline_code(variable), Some(&expected_variable[..]));

        match inline_code(default) {
            Some(value) => defaults.push_str(&format!("{key}: \"{value}\"\n")),
            None => {
                assert!(WITHOUT_DEFAULT.contains(&key), "{key}: the default must be inline code")
            }
        }
    }
    assert_eq!(keys, keys_of(&Config::default().to_yaml()));

    let none = std::iter::empty();
    let read = Config::from_layers(Some(("docs", &defaults)), none, &Cli::default());
    let read = Config { origins: BTreeMap::new(), ..read.expect("the defaults are valid") };
    assert_eq!(read, Config::default());
}

#[test]
fn example_configuration_is_valid() {
    let (_, rest) = CONFIGURATION.split_once("```yaml\n").unwrap();
    let (example, _) = rest.split_once("```").expect("the end of the example");
    let none = std::iter::empty();
    Config::from_layers(Some(("docs", example)), none, &Cli::default()).unwrap();
}

/// Returns the rows that the metrics tables must have, derived from the registered metrics.
fn registered_metrics() -> BTreeSet<String> {
    let metrics = Metrics::new("0");
    // A metric family without samples is not exported.
    metrics.observe_request("kv", "GET", 200, Duration::ZERO);
    metrics.peers.observe_round_trip("node2", Duration::ZERO);
    metrics.memory.show(&MemoryPlan::assumed());
    metrics.peers.set_lag("node2", 0);
    metrics.peers.set_full_peers([(2, "node2".to_owned())].into());
    metrics.peers.set_replica_lag("node2", Duration::ZERO);
    metrics.peers.set_replica_clock_offset("node2", 0);
    metrics.users.with("ada", |_| ());
    let limits = QuotaLimits { bytes: None, keys: Some(1) };
    let quotas = vec![QuotaUse { prefix: "a".into(), limits, bytes: 0, keys: 0 }];
    let tenants = Some(metrics.users.series_with(quotas.into()));
    let text = metrics.encode_with(tenants).expect("writing to a string cannot fail");
    let metadata = |kind: &str| -> BTreeMap<String, String> {
        let lines = text.lines().filter_map(|line| line.strip_prefix(kind));
        lines.filter_map(|line| line.split_once(' ')).map(|(a, b)| (a.into(), b.into())).collect()
    };
    let (kinds, units, helps) = (metadata("# TYPE "), metadata("# UNIT "), metadata("# HELP "));
    let row = |(name, kind): (&String, &String)| {
        let suffix = match kind.as_str() {
            "counter" => "_total",
            "info" => "_info",
            _ => "",
        };
        let unit = units.get(name).map_or("", String::as_str);
        // The library appends a full stop to the help text.
        let help = helps[name].trim_end_matches('.');
        format!("| `{name}{suffix}` | {kind} | {unit} | {help} |")
    };
    kinds.iter().map(row).collect()
}

#[test]
fn metrics_tables_match_registry() {
    let is_metric =
        |line: &&str| line.starts_with("| `conuredb_") || line.starts_with("| `process_");
    let documented: BTreeSet<String> =
        METRICS.lines().filter(is_metric).map(str::to_owned).collect();
    let registered = registered_metrics();
    let (missing, extra): (Vec<_>, Vec<_>) = (
        registered.difference(&documented).collect(),
        documented.difference(&registered).collect(),
    );
    assert!(
        missing.is_empty() && extra.is_empty(),
        "docs/METRICS.md is missing {missing:#?} and must not list {extra:#?}"
    );
}

#[test]
fn version_table_matches_formats() {
    let [previous, newest] = versions::LEVELS;
    let mut table = format!(
        "| what | read | written at level {previous} | at level {newest} |\n|---|---|---|---|\n"
    );
    for Versions { what, read, written: [first, last] } in versions::all() {
        let read = match read.start() == read.end() {
            true => first.to_string(),
            false => format!("{} to {}", read.start(), read.end()),
        };
        table.push_str(&format!("| {what} | {read} | {first} | {last} |\n"));
    }
    assert!(FORMAT.contains(&table), "docs/FORMAT.md is missing\n{table}");
}

#[test]
fn error_codes_are_documented_with_their_status() {
    let source = include_str!("../../src/http/error/code.rs");
    let codes: Vec<(&str, &str)> = source
        .lines()
        .filter_map(|line| line.split_once('(')?.1.split_once(", \""))
        .map(|(status, rest)| (status, rest.split_once('"').expect(rest).0))
        .collect();
    assert!(codes.len() > 20, "the table of codes was not found: {codes:?}");
    for (status, code) in codes {
        let row = format!("| {status} | ");
        let described =
            API.lines().any(|line| line.starts_with(&row) && line.contains(&format!("`{code}`")));
        assert!(described, "docs/API.md does not describe {status} {code}");
    }
}

/// Returns the anchors that a Markdown renderer generates for the headings of `page`.
fn anchors(page: &str) -> BTreeSet<String> {
    let mut is_code = false;
    let mut anchors = BTreeSet::new();
    for line in page.lines() {
        is_code ^= line.starts_with("```");
        let Some(heading) = line.strip_prefix('#').filter(|_| !is_code) else { continue };
        let heading = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        let is_kept = |c: &char| c.is_alphanumeric() || matches!(c, '-' | '_');
        anchors.insert(heading.chars().filter(is_kept).collect());
    }
    anchors
}

#[test]
fn links_and_anchors_resolve() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut pages = Vec::new();
    for folder in [
        ".",
        ".github",
        "charts",
        "crates/bench",
        "docs",
        "docs/design",
        "docs/guides",
        "examples/shop",
    ] {
        let entries = fs::read_dir(root.join(folder)).expect(folder);
        pages.extend(entries.map(|entry| entry.unwrap().path()));
    }
    pages.retain(|path| path.extension().is_some_and(|extension| extension == "md"));
    let mut broken = Vec::new();
    for page in pages {
        let text = fs::read_to_string(&page).unwrap();
        // Code blocks have no links.
        let text: String = text.split("\n```").step_by(2).collect();
        for link in
            text.split("](").skip(1).filter_map(|rest| rest.split_once(')')).map(|(link, _)| link)
        {
            if link.contains("://") {
                continue;
            }
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = match file {
                "" => page.clone(),
                file => page.parent().unwrap().join(file),
            };
            let found = fs::read_to_string(&target);
            let resolves = match anchor {
                "" => target.exists(),
                anchor => found.is_ok_and(|found| anchors(&found).contains(anchor)),
            };
            if !resolves {
                broken.push(format!("{}: broken link {link}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn table_of_contents_lists_every_page() {
    let contents = include_str!("../../docs/SUMMARY.md");
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs");
    for folder in ["", "design/", "guides/"] {
        for entry in fs::read_dir(docs.join(folder)).expect(folder) {
            let page = format!("{folder}{}", entry.unwrap().file_name().display());
            if page.ends_with(".md") && page != "SUMMARY.md" {
                assert!(contents.contains(&format!("]({page})")), "docs/SUMMARY.md lacks {page}");
            }
        }
    }
}

/// Returns the code in a directory, with each string literal on one line.
fn source_text(path: &Path) -> String {
    if path.is_dir() {
        return fs::read_dir(path)
            .unwrap()
            .map(|entry| source_text(&entry.unwrap().path()))
            .collect();
    }
    let text = fs::read_to_string(path).unwrap_or_default().replace("\\\"", "\"");
    text.split("\\\n").map(str::trim_start).collect()
}

#[test]
fn troubleshooting_quotes_real_messages() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let folders = ["src", "crates/client/src", "crates/types/src", "clients/typescript/src"];
    let mut source = String::from_iter(folders.map(|folder| source_text(&root.join(folder))));
    // These messages are assembled from parts.
    source += "servers must be; this leader's entries reach no quorum; this leader's entries reach a quorum too slowly";
    let rows = rows(include_str!("../../docs/TROUBLESHOOTING.md"));
    assert!(rows.len() > 50, "only {} rows were found", rows.len());
    let messages = rows.iter().flat_map(|row| row[0].split('`').skip(1).step_by(2));
    let parts = messages.flat_map(|message| message.split('…')).map(str::trim);
    let unknown = Vec::from_iter(parts.filter(|part| !source.contains(part)));
    assert!(unknown.is_empty(), "no message contains {unknown:#?}");
}
