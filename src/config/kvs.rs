//! The configuration file of KVS: its keys, as the original has them, and what they are for a node here.

use std::time::Duration;

use config::{Map, Value, ValueKind};

use super::error::{ConfigError, ConfigErrors};
use super::settings::{self, Setting};
use super::{HostPort, value, yaml};

/// The file that is read, or written, where none is named.
pub const FILE: &str = "config.yaml";

/// What `config.yaml` says. [`KvsConfig::of`] is what it says when it is first written.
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

/// Each key with what it takes, in the order of the file.
const KEYS: [(&str, &str); 14] = [
    ("node_id", "1 to 64 of A-Z a-z 0-9 . _ -, such as \"node1\""),
    ("bind_address", "an address of this machine, such as \"127.0.0.1\", or \"0.0.0.0\" for all"),
    ("port", "a number from 1 to 65535"),
    ("data_dir", "a directory, such as \"./data\""),
    ("seed_nodes", "a list of addresses, such as [\"127.0.0.1:8081\"]"),
    ("read_only", "true or false"),
    ("log_level", "debug, info, warn or error"),
    ("gossip_interval_min", "seconds from 1 to 86400"),
    ("gossip_interval_max", "seconds from 1 to 86400, not below gossip_interval_min"),
    ("sync_interval", "seconds from 1 to 86400"),
    ("catchup_interval", "seconds from 1 to 86400"),
    ("bootstrap_max_age_hours", "hours from 1 to 876000"),
    ("throttle_delay_ms", "milliseconds up to 60000"),
    ("fetch_delay_ms", "milliseconds up to 60000"),
];

const DAY: u64 = 24 * 3_600;

impl KvsConfig {
    /// The defaults, on a machine of this name.
    pub fn of(hostname: &str) -> KvsConfig {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        let name: String =
            hostname.trim().chars().map(|c| if is_plain(c) { c } else { '-' }).take(64).collect();
        KvsConfig {
            node_id: if name.is_empty() { "node1".into() } else { name },
            bind_address: "127.0.0.1".into(),
            port: 8080,
            data_dir: "./data".into(),
            seed_nodes: Vec::new(),
            read_only: false,
            log_level: "info".into(),
            gossip_interval: (Duration::from_secs(60), Duration::from_secs(120)),
            sync_interval: Duration::from_secs(300),
            catchup_interval: Duration::from_secs(120),
            bootstrap_max_age: Duration::from_secs(720 * 3_600),
            throttle_delay: Duration::from_millis(100),
            fetch_delay: Duration::from_millis(50),
        }
    }

    /// Reads a file's text over the defaults.
    pub fn parse(path: &str, text: &str, hostname: &str) -> Result<KvsConfig, ConfigErrors> {
        let table = yaml::parse(text)
            .map_err(|source| ConfigError::NotYaml { path: path.to_owned(), source })?;
        let mut reader =
            Reader { origin: format!("file {path}"), values: Map::new(), errors: Vec::new() };
        let mut entries: Vec<(String, Value)> = table.into_iter().collect();
        entries.sort_by(|(a, _), (b, _)| a.cmp(b));
        entries.into_iter().for_each(|(key, value)| reader.add(&key, value.kind));
        let mut read = KvsConfig::of(hostname);
        let (mut least, mut most) = read.gossip_interval;
        let has_least = reader.values.contains_key("gossip_interval_min");
        let ms = |raw: &ValueKind| value::size(raw, 0..=60_000).map(Duration::from_millis);
        let hours = |raw: &ValueKind| {
            value::size(raw, 1..=876_000).map(|it: u64| Duration::from_secs(it * 3_600))
        };
        reader.read("node_id", &mut read.node_id, |raw| node_id(raw, text));
        reader.read("bind_address", &mut read.bind_address, bind_address);
        reader.read("port", &mut read.port, |raw| value::size(raw, 1..=u64::from(u16::MAX)));
        reader.read("data_dir", &mut read.data_dir, value::text);
        reader.read("seed_nodes", &mut read.seed_nodes, seeds);
        reader.read("read_only", &mut read.read_only, value::boolean);
        reader.read("log_level", &mut read.log_level, log_level);
        reader.read("gossip_interval_min", &mut least, seconds);
        reader.read("gossip_interval_max", &mut most, |raw| match seconds(raw)? {
            most if most < least && has_least => Err(format!("is {most:?}")),
            most => Ok(most),
        });
        reader.read("sync_interval", &mut read.sync_interval, seconds);
        reader.read("catchup_interval", &mut read.catchup_interval, seconds);
        reader.read("bootstrap_max_age_hours", &mut read.bootstrap_max_age, hours);
        reader.read("throttle_delay_ms", &mut read.throttle_delay, ms);
        reader.read("fetch_delay_ms", &mut read.fetch_delay, ms);
        read.gossip_interval = (least, most.max(least));
        match reader.errors.is_empty() {
            true => Ok(read),
            false => Err(ConfigErrors(reader.errors)),
        }
    }

    /// The file with these settings.
    pub fn to_yaml(&self) -> String {
        let KvsConfig { node_id, bind_address, port, data_dir, read_only, log_level, .. } = self;
        let seeds: Vec<String> = self.seed_nodes.iter().map(|seed| format!("{seed:?}")).collect();
        let (least, most) = self.gossip_interval;
        let lines: [(&str, String, &str); 14] = [
            ("node_id", format!("{node_id:?}"), "The name of this node, which no other one has"),
            (
                "bind_address",
                format!("{bind_address:?}"),
                "Where it listens; 0.0.0.0 for every interface",
            ),
            ("port", port.to_string(), "The port for clients and for the other nodes"),
            (
                "data_dir",
                format!("{data_dir:?}"),
                "Its files are in a directory of its name in this one",
            ),
            (
                "seed_nodes",
                format!("[{}]", seeds.join(", ")),
                "host:port of nodes to begin with; none for a store of its own",
            ),
            (
                "read_only",
                read_only.to_string(),
                "Whether clients may only read; the others' writes arrive all the same",
            ),
            ("log_level", format!("{log_level:?}"), "debug, info, warn or error"),
            (
                "gossip_interval_min",
                least.as_secs().to_string(),
                "Seconds between two exchanges of the member list that nothing else asks for: at least",
            ),
            ("gossip_interval_max", most.as_secs().to_string(), "and at most"),
            (
                "sync_interval",
                self.sync_interval.as_secs().to_string(),
                "Seconds until it proves again with another node that both have the same",
            ),
            (
                "catchup_interval",
                self.catchup_interval.as_secs().to_string(),
                "The longest pause, in seconds, between attempts to get what it lacks",
            ),
            (
                "bootstrap_max_age_hours",
                (self.bootstrap_max_age.as_secs() / 3_600).to_string(),
                "A node that is silent for so many hours is forgotten; when it comes back it compares everything",
            ),
            (
                "throttle_delay_ms",
                self.throttle_delay.as_millis().to_string(),
                "The pause for each 4 MiB that it takes in while it serves clients",
            ),
            (
                "fetch_delay_ms",
                self.fetch_delay.as_millis().to_string(),
                "The same while it is new and serves none yet",
            ),
        ];
        lines.map(|(key, value, about)| format!("# {about}.\n{key}: {value}\n")).concat()
    }

    /// `host:port` of what it listens on.
    pub fn address(&self) -> String {
        match self.bind_address.contains(':') {
            true => format!("[{}]:{}", self.bind_address, self.port),
            false => format!("{}:{}", self.bind_address, self.port),
        }
    }
}

struct Reader {
    origin: String,
    values: Map<String, ValueKind>,
    errors: Vec<ConfigError>,
}

impl Reader {
    fn add(&mut self, key: &str, kind: ValueKind) {
        let (plain, origin) =
            (key.trim().to_ascii_lowercase().replace('-', "_"), self.origin.clone());
        let Some((key, _)) = KEYS.iter().find(|(known, _)| *known == plain) else {
            self.errors.push(unknown(key, &plain, origin));
            return;
        };
        if self.values.insert((*key).to_owned(), kind).is_some() {
            self.errors.push(ConfigError::Duplicate { key, origin });
        }
    }

    /// Sets what the file says of a key. A key without a value is as if it were not there.
    fn read<T>(
        &mut self,
        key: &'static str,
        to: &mut T,
        read: impl FnOnce(&ValueKind) -> Result<T, String>,
    ) {
        let Some(raw) = self.values.get(key).filter(|raw| **raw != ValueKind::Nil) else { return };
        match read(raw) {
            Ok(value) => *to = value,
            Err(problem) => {
                let good =
                    KEYS.iter().find(|(known, _)| *known == key).map_or("", |(_, good)| good);
                self.errors.push(ConfigError::BadValue {
                    key,
                    origin: self.origin.clone(),
                    problem,
                    good,
                });
            }
        }
    }
}

/// Why the file cannot have a key, which is `plain` in lower case.
fn unknown(key: &str, plain: &str, origin: String) -> ConfigError {
    if let Some(Setting { key, good, .. }) = settings::find(plain) {
        let variable = key.to_ascii_uppercase().replace('.', "__");
        let problem = format!("is no key of this file, but the variable CONURE_{variable}");
        return ConfigError::BadValue { key, origin, problem, good };
    }
    let near = |known: &str| strsim::jaro_winkler(known, plain);
    let nearest = KEYS.iter().map(|(key, _)| *key).max_by(|a, b| near(a).total_cmp(&near(b)));
    ConfigError::UnknownKey { key: key.to_owned(), origin, nearest }
}

/// The name of a node, and of its directory. `file` is the text that it stands in.
fn node_id(raw: &ValueKind, file: &str) -> Result<String, String> {
    // YAML reads a number where a name was meant, and 007 as 7.
    let is_spelt = |number: &str| {
        let mut lines = file.lines().filter(|line| line.to_ascii_lowercase().contains("node"));
        lines.any(|line| line.split(|c: char| !c.is_alphanumeric()).any(|word| word == number))
    };
    let name = match raw {
        ValueKind::I64(number) if is_spelt(&number.to_string()) => number.to_string(),
        raw => value::node_name(raw)?,
    };
    match [".", ".."].contains(&&*name) {
        true => Err(format!("is {name:?}, which no directory of its own can be called")),
        false => Ok(name),
    }
}

/// Seconds, or a duration with its unit.
fn seconds(raw: &ValueKind) -> Result<Duration, String> {
    match raw {
        ValueKind::String(text) if !text.trim().bytes().all(|byte| byte.is_ascii_digit()) => {
            value::duration(raw, Duration::from_secs(1)..=Duration::from_secs(DAY))
        }
        raw => value::size(raw, 1..=DAY).map(Duration::from_secs),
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
    let plain = |text: &str| text.trim_start_matches("http://").trim_end_matches('/').to_owned();
    let all = match raw {
        ValueKind::Array(items) => {
            items.iter().map(|item| value::text(&item.kind)).collect::<Result<Vec<_>, _>>()?
        }
        raw => value::text(raw)?.split(',').map(|seed| seed.trim().to_owned()).collect(),
    };
    let given = all.iter().filter(|seed| !seed.is_empty()).map(|seed| plain(seed));
    let parse = |seed: String| seed.parse::<HostPort>().map(|it| it.to_string());
    given.map(|seed| parse(seed.clone()).map_err(|why| format!("has {seed:?}: {why}"))).collect()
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
