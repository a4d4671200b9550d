//! The configuration file of an eventually consistent node (`conure-db kvs`). Its keys are those of KVS, the Go
//! store with which this mode is compatible (docs/KVS.md).

pub mod environment;
mod protection;
pub mod users;

use std::path::{Path, PathBuf};
use std::time::Duration;

use config::{Map, Value, ValueKind};

use super::error::{ConfigError, ConfigErrors};
use super::settings::{self, Setting};
use super::{HostPort, value, yaml};

/// The default path of the file, for reading and for writing.
pub const FILE: &str = "config.yaml";

/// The settings in `config.yaml`. [`KvsConfig::for_host`] returns the defaults with which the file is first written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KvsConfig {
    pub node_id: String,
    pub bind_address: String,
    pub port: u16,
    pub data_dir: String,
    pub seed_nodes: Vec<String>,
    pub read_only: bool,
    pub log_level: String,
    pub gossip_interval: (Duration, Duration),
    pub sync_interval: Duration,
    pub catchup_interval: Duration,
    pub bootstrap_max_age: Duration,
    pub throttle_delay: Duration,
    pub fetch_delay: Duration,
}

/// Each key with a description of its valid values, in file order.
const KEYS: [(&str, &str); 15] = [
    ("node_id", "1 to 64 characters from A-Z a-z 0-9 . _ -, such as \"node1\""),
    (
        "bind_address",
        "an address of this machine, such as \"127.0.0.1\", or \"0.0.0.0\" for all interfaces",
    ),
    ("port", "a number from 1 to 65535"),
    ("data_dir", "a directory, such as \"./data\""),
    ("seed_nodes", "a list of addresses, such as [\"127.0.0.1:8081\"]"),
    ("read_only", "true or false"),
    ("log_level", "debug, info, warn or error"),
    ("gossip_interval_min", "seconds from 1 to 86400"),
    ("gossip_interval_max", "seconds from 1 to 86400, and at least gossip_interval_min"),
    ("sync_interval", "seconds from 1 to 86400"),
    ("catchup_interval", "seconds from 1 to 86400"),
    ("bootstrap_max_age_hours", "hours from 1 to 876000"),
    ("throttle_delay_ms", "milliseconds up to 60000"),
    ("fetch_delay_ms", "milliseconds up to 60000"),
    USERS_FILE,
];

/// KVS does not have this key, nor those of [`protection`].
const USERS_FILE: (&str, &str) = ("users_file", "the path of a users file, such as \"users.yaml\"");

const DAY_SECONDS: u64 = 24 * 3_600;

impl KvsConfig {
    /// Returns the defaults for a machine named `hostname`.
    pub fn for_host(hostname: &str) -> KvsConfig {
        let is_name_char = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        let name: String = hostname
            .trim()
            .chars()
            .map(|c| if is_name_char(c) { c } else { '-' })
            .take(64)
            .collect();
        KvsConfig {
            node_id: if name.is_empty() { "node1".into() } else { name },
            bind_address: "127.0.0.1".into(),
            port: 8080,
            data_dir: "./data".into(),
            seed_nodes: Vec::new(),
            read_only: false,
            log_level: "info".into(),
            gossip_interval: (Duration::from_mins(1), Duration::from_mins(2)),
            sync_interval: Duration::from_mins(5),
            catchup_interval: Duration::from_mins(2),
            bootstrap_max_age: Duration::from_hours(720),
            throttle_delay: Duration::from_millis(100),
            fetch_delay: Duration::from_millis(50),
        }
    }

    /// Parses the text of a file, and also returns its `users_file`. Missing keys keep their defaults.
    pub fn parse(
        path: &str,
        text: &str,
        hostname: &str,
    ) -> Result<(KvsConfig, Option<String>), ConfigErrors> {
        let table = yaml::parse_yaml(text)
            .map_err(|source| ConfigError::NotYaml { path: path.to_owned(), source })?;
        let mut reader =
            KeyParser { origin: format!("file {path}"), values: Map::new(), errors: Vec::new() };
        let mut entries: Vec<(String, Value)> = table.into_iter().collect();
        entries.sort_by(|(a, _), (b, _)| a.cmp(b));
        entries.into_iter().for_each(|(key, value)| reader.add(&key, value.kind));
        let mut config = KvsConfig::for_host(hostname);
        let (mut min, mut max) = config.gossip_interval;
        let has_min = reader.values.contains_key("gossip_interval_min");
        let ms = |raw: &ValueKind| value::size(raw, 0..=60_000).map(Duration::from_millis);
        let hours = |raw: &ValueKind| {
            value::size(raw, 1..=876_000).map(|it: u64| Duration::from_secs(it * 3_600))
        };
        reader.read("node_id", &mut config.node_id, |raw| node_id(raw, text));
        reader.read("bind_address", &mut config.bind_address, bind_address);
        reader.read("port", &mut config.port, |raw| value::size(raw, 1..=u64::from(u16::MAX)));
        reader.read("data_dir", &mut config.data_dir, value::text);
        reader.read("seed_nodes", &mut config.seed_nodes, seeds);
        reader.read("read_only", &mut config.read_only, value::boolean);
        reader.read("log_level", &mut config.log_level, log_level);
        reader.read("gossip_interval_min", &mut min, seconds);
        reader.read("gossip_interval_max", &mut max, |raw| match seconds(raw)? {
            max if max < min && has_min => Err(format!("is {max:?}")),
            max => Ok(max),
        });
        reader.read("sync_interval", &mut config.sync_interval, seconds);
        reader.read("catchup_interval", &mut config.catchup_interval, seconds);
        reader.read("bootstrap_max_age_hours", &mut config.bootstrap_max_age, hours);
        reader.read("throttle_delay_ms", &mut config.throttle_delay, ms);
        reader.read("fetch_delay_ms", &mut config.fetch_delay, ms);
        let mut users_file = None;
        reader.read("users_file", &mut users_file, |raw| value::text(raw).map(Some));
        config.gossip_interval = (min, max.max(min));
        match reader.errors.is_empty() {
            true => Ok((config, users_file)),
            false => Err(ConfigErrors(reader.errors)),
        }
    }

    /// Formats these settings as a commented YAML file.
    pub fn to_yaml(&self) -> String {
        let KvsConfig { node_id, bind_address, port, data_dir, read_only, log_level, .. } = self;
        let seeds: Vec<String> = self.seed_nodes.iter().map(|seed| format!("{seed:?}")).collect();
        let (min, max) = self.gossip_interval;
        let lines: [(&str, String, &str); 14] = [
            ("node_id", format!("{node_id:?}"), "Name of this node; must be unique in the store"),
            (
                "bind_address",
                format!("{bind_address:?}"),
                "Listen address; 0.0.0.0 listens on all interfaces",
            ),
            ("port", port.to_string(), "Port for clients and for other nodes"),
            (
                "data_dir",
                format!("{data_dir:?}"),
                "Data directory; the node stores its files in a subdirectory named after node_id",
            ),
            (
                "seed_nodes",
                format!("[{}]", seeds.join(", ")),
                "Nodes to join through, as host:port; leave empty to start a new store",
            ),
            (
                "read_only",
                read_only.to_string(),
                "Whether to reject writes from clients; writes replicated from other nodes are still applied",
            ),
            ("log_level", format!("{log_level:?}"), "Log level: debug, info, warn or error"),
            (
                "gossip_interval_min",
                min.as_secs().to_string(),
                "Minimum interval, in seconds, between periodic exchanges of the member list",
            ),
            (
                "gossip_interval_max",
                max.as_secs().to_string(),
                "Maximum interval, in seconds, between those exchanges",
            ),
            (
                "sync_interval",
                self.sync_interval.as_secs().to_string(),
                "Interval, in seconds, between checks that this node and a peer hold the same data",
            ),
            (
                "catchup_interval",
                self.catchup_interval.as_secs().to_string(),
                "Maximum backoff, in seconds, between attempts to fetch missing data",
            ),
            (
                "bootstrap_max_age_hours",
                (self.bootstrap_max_age.as_secs() / 3_600).to_string(),
                "Hours after which an unreachable node is dropped; if it returns, it does a full resync",
            ),
            (
                "throttle_delay_ms",
                self.throttle_delay.as_millis().to_string(),
                "Delay, in milliseconds, after each 4 MiB fetched while the node serves clients",
            ),
            (
                "fetch_delay_ms",
                self.fetch_delay.as_millis().to_string(),
                "Delay, in milliseconds, after each 4 MiB fetched by a new node that does not serve clients yet",
            ),
        ];
        lines.map(|(key, value, comment)| format!("# {comment}.\n{key}: {value}\n")).concat()
    }

    /// Returns the directory of the node's files.
    pub fn node_dir(&self) -> PathBuf {
        Path::new(&self.data_dir).join(&self.node_id)
    }

    /// Returns the listen address as `host:port`.
    pub fn address(&self) -> String {
        match self.bind_address.contains(':') {
            true => format!("[{}]:{}", self.bind_address, self.port),
            false => format!("{}:{}", self.bind_address, self.port),
        }
    }
}

struct KeyParser {
    origin: String,
    values: Map<String, ValueKind>,
    errors: Vec<ConfigError>,
}

impl KeyParser {
    fn add(&mut self, key: &str, kind: ValueKind) {
        let (normalized_key, origin) = (normalize(key), self.origin.clone());
        if let Some(Setting { key, expected, .. }) = settings::find(&normalized_key)
            && protection::is_protective(key)
        {
            let invalid = |problem: &str| ConfigError::BadValue {
                key,
                origin,
                problem: problem.into(),
                good: expected,
            };
            return self.errors.extend(protection::text_of(&kind).err().map(invalid));
        }
        let Some((key, _)) = KEYS.iter().find(|(known, _)| *known == normalized_key) else {
            self.errors.push(unknown_key(key, &normalized_key, origin));
            return;
        };
        if self.values.insert((*key).to_owned(), kind).is_some() {
            self.errors.push(ConfigError::Duplicate { key, origin });
        }
    }

    /// Parses the value of `key` into `to`. A key without a value counts as absent, unless that would open the store.
    fn read<T>(
        &mut self,
        key: &'static str,
        to: &mut T,
        read: impl FnOnce(&ValueKind) -> Result<T, String>,
    ) {
        let Some(raw) =
            self.values.get(key).filter(|raw| **raw != ValueKind::Nil || key == USERS_FILE.0)
        else {
            return;
        };
        match read(raw) {
            Ok(value) => *to = value,
            Err(problem) => {
                let expected = KEYS
                    .iter()
                    .find(|(known, _)| *known == key)
                    .map_or("", |(_, expected)| expected);
                self.errors.push(ConfigError::BadValue {
                    key,
                    origin: self.origin.clone(),
                    problem,
                    good: expected,
                });
            }
        }
    }
}

fn normalize(key: &str) -> String {
    key.trim().to_ascii_lowercase().replace('-', "_")
}

/// Returns the error for an unknown key. `normalized_key` is the key normalized to lower case.
fn unknown_key(key: &str, normalized_key: &str, origin: String) -> ConfigError {
    if let Some(Setting { key, expected, .. }) = settings::find(normalized_key) {
        let variable = key.to_ascii_uppercase().replace('.', "__");
        let remedy = environment::objection_to(key)
            .map_or(format!("use the environment variable CONURE_{variable}"), String::from);
        let problem = format!("cannot be set in this file; {remedy}");
        return ConfigError::BadValue { key, origin, problem, good: expected };
    }
    if let Some(key) = ["backup", "limits"].into_iter().find(|it| *it == normalized_key) {
        let (problem, good) =
            ("is a section".into(), "one dotted key for each setting, such as backup.retention");
        return ConfigError::BadValue { key, origin, problem, good };
    }
    let similarity = |known: &str| strsim::jaro_winkler(known, normalized_key);
    let protective = settings::all().map(|it| it.key).filter(|key| protection::is_protective(key));
    let known = KEYS.iter().map(|(key, _)| *key).chain(protective);
    let nearest = known.max_by(|a, b| similarity(a).total_cmp(&similarity(b)));
    ConfigError::UnknownKey { key: key.to_owned(), origin, nearest }
}

/// Parses the node's name, which also names its directory. `file` is the text of the whole file.
fn node_id(raw: &ValueKind, file: &str) -> Result<String, String> {
    // YAML parses a numeric name as a number, which loses its spelling: 007 becomes 7. Accept a number only if it
    // appears in the file exactly as it would be printed.
    let is_written_as = |number: &str| {
        let mut lines = file.lines().filter(|line| line.to_ascii_lowercase().contains("node"));
        lines.any(|line| line.split(|c: char| !c.is_alphanumeric()).any(|word| word == number))
    };
    let name = match raw {
        ValueKind::I64(number) if is_written_as(&number.to_string()) => number.to_string(),
        raw => value::node_name(raw)?,
    };
    match [".", ".."].contains(&&*name) {
        true => Err(format!("is {name:?}, which is not a valid directory name")),
        false => Ok(name),
    }
}

/// Parses a number of seconds, or a duration with a unit.
fn seconds(raw: &ValueKind) -> Result<Duration, String> {
    match raw {
        ValueKind::String(text) if !text.trim().bytes().all(|byte| byte.is_ascii_digit()) => {
            value::duration(raw, Duration::from_secs(1)..=Duration::from_secs(DAY_SECONDS))
        }
        raw => value::size(raw, 1..=DAY_SECONDS).map(Duration::from_secs),
    }
}

fn bind_address(raw: &ValueKind) -> Result<String, String> {
    let text = value::text(raw)?;
    let host = text.trim_start_matches('[').trim_end_matches(']').to_owned();
    let address = if host.contains(':') { format!("[{host}]:1") } else { format!("{host}:1") };
    match address.parse::<HostPort>() {
        Ok(_) => Ok(host),
        Err(why) => Err(format!("is {text:?}: {why}")),
    }
}

fn seeds(raw: &ValueKind) -> Result<Vec<String>, String> {
    let strip_url =
        |text: &str| text.trim_start_matches("http://").trim_end_matches('/').to_owned();
    let all = match raw {
        ValueKind::Array(items) => {
            items.iter().map(|item| value::text(&item.kind)).collect::<Result<Vec<_>, _>>()?
        }
        raw => value::text(raw)?.split(',').map(|seed| seed.trim().to_owned()).collect(),
    };
    let given = all.iter().filter(|seed| !seed.is_empty()).map(|seed| strip_url(seed));
    let parse = |seed: String| match seed.strip_prefix("https://") {
        Some(address) => address.parse::<HostPort>().map(|it| format!("https://{it}")),
        None => seed.parse::<HostPort>().map(|it| it.to_string()),
    };
    given
        .map(|seed| {
            parse(seed.clone()).map_err(|why| {
                format!("has the invalid address {:?}: {why}", super::mask_credentials(&seed))
            })
        })
        .collect()
}

fn log_level(raw: &ValueKind) -> Result<String, String> {
    let level = value::text(raw)?.to_ascii_lowercase();
    let known = match level.as_str() {
        "warning" => "warn",
        "debug" | "info" | "warn" | "error" => &level,
        _ => return Err(format!("is {level:?}")),
    };
    Ok(known.to_owned())
}

#[cfg(test)]
mod tests;
