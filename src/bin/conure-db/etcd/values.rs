//! The values of etcd's flags, from the command line and the `ETCD_*` variables, or from a configuration file.
//!
//! An empty value means that the flag is not set. A flag that is not supported is refused here.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::PathBuf;
use std::time::Duration;

use config::ValueKind;
use conure_base::config::cli::key_and_value;
use conure_base::config::parse_yaml;
use conure_storage::text;

use super::flags::{self, Flag, Treatment};

/// The value of one flag.
pub struct Value {
    pub flag: Flag,
    pub text: String,
    /// The flag, variable or key that gave the value.
    pub origin: String,
}

/// The flags that are set.
#[derive(Default)]
pub struct Values {
    by_name: BTreeMap<&'static str, Value>,
    /// The arguments of `--set`.
    pub settings: Vec<(String, String)>,
    pub config_file: Option<PathBuf>,
    /// `ETCD_ROOT_PASSWORD`, as Bitnami's image takes it. It is no flag, because others can read a command line.
    pub root_password: Option<String>,
    /// A password variable that is set but empty, unless `ALLOW_NONE_AUTHENTICATION` says that this is intended.
    pub empty_password_variable: Option<String>,
    pub warnings: Vec<String>,
}

impl Value {
    pub fn invalid(&self, expected: impl Display) -> String {
        format!("{}: invalid value {:?}; expected {expected}", self.origin, self.text)
    }

    pub fn number(&self) -> Result<u64, String> {
        self.text.parse().map_err(|_| self.invalid("a whole number"))
    }

    /// Parses a duration. A bare number is in nanoseconds, as in etcd's configuration file.
    pub fn duration(&self) -> Result<Duration, String> {
        let parsed = self.number().map(Duration::from_nanos).or(text::duration(&self.text));
        parsed.map_err(|_| self.invalid("a duration, such as 5s"))
    }

    pub fn items(&self) -> impl Iterator<Item = &str> {
        self.text.split(',').map(text::trimmed).filter(|item| !item.is_empty())
    }
}

impl Values {
    pub fn read(
        words: &[String],
        environment: impl Iterator<Item = (String, String)>,
    ) -> Result<Values, String> {
        let mut values = Values::default();
        values.read_environment(environment)?;
        values.read_command_line(words)?;
        if let Some(file) = values.by_name.remove("config-file") {
            values.replace_with_file(&file)?;
            values.config_file = Some(file.text.into());
        }
        let refusals: Vec<String> = values.iter().filter_map(refusal).collect();
        if refusals.is_empty() { Ok(values) } else { Err(refusals.join("\n")) }
    }

    pub fn get(&self, name: &str) -> Option<&Value> {
        debug_assert!(flags::find(name).is_some(), "{name} is not in the table");
        self.by_name.get(name)
    }

    pub fn text(&self, name: &str) -> Option<&str> {
        self.get(name).map(|value| &*value.text)
    }

    pub fn is_on(&self, name: &str) -> bool {
        self.text(name) == Some("true")
    }

    pub fn iter(&self) -> impl Iterator<Item = &Value> {
        self.by_name.values()
    }

    /// Returns the flags that are set and have no effect.
    pub fn ineffective(&self) -> Vec<String> {
        let ineffective = self.iter().filter(|value| value.flag.treatment == Treatment::NoEffect);
        ineffective.map(|value| format!("--{}", value.flag.name)).collect()
    }

    fn set(&mut self, flag: Flag, text: &str, origin: String) -> Result<(), String> {
        let mut value = Value { flag, text: text::unquoted(text).to_owned(), origin };
        if flag.name == "dry-run" && (value.origin != "--dry-run" || value.text.is_empty()) {
            return Err(value.invalid("--dry-run SNAPSHOT on the command line"));
        }
        if value.text.is_empty() {
            self.by_name.remove(flag.name);
            return Ok(());
        }
        if flags::OBSOLETE.contains(&flag.name) && !value.origin.starts_with("--") {
            self.warnings.extend(
                refusal(&value).map(|reason| format!("{reason}. It is ignored, as in etcd 3.7")),
            );
            return Ok(());
        }
        if flag.is_switch {
            value.text = match &*value.text.to_ascii_lowercase() {
                "true" | "t" | "1" | "yes" | "on" => "true".into(),
                "false" | "f" | "0" | "no" | "off" => "false".into(),
                _ => return Err(value.invalid("true or false")),
            };
        }
        if flag.name == "set" {
            self.settings.push(key_and_value(&value.text).map_err(|_| value.invalid("KEY=VALUE"))?);
        } else {
            self.by_name.insert(flag.name, value);
        }
        Ok(())
    }

    fn read_environment(
        &mut self,
        environment: impl Iterator<Item = (String, String)>,
    ) -> Result<(), String> {
        let mut unknown = Vec::new();
        let mut may_be_open = false;
        for (variable, text) in environment {
            may_be_open |= variable == "ALLOW_NONE_AUTHENTICATION"
                && matches!(&*text::unquoted(&text).to_ascii_lowercase(), "yes" | "true" | "1");
            let Some(name) = text::trimmed(&variable).strip_prefix("ETCD_") else { continue };
            if matches!(name, "ROOT_PASSWORD" | "ROOT_PASSWORD_FILE")
                && text::unquoted(&text).is_empty()
            {
                self.warnings.push(format!("{variable} is empty, and is ignored"));
                self.empty_password_variable = Some(variable);
                continue;
            }
            match flags::find(&name.to_ascii_lowercase().replace('_', "-")) {
                Some(flag) => self.set(flag, &text, variable)?,
                None if name == "ROOT_PASSWORD" => self.root_password = Some(text),
                // Kubernetes sets such variables for every Service whose name begins with etcd.
                None => unknown.push(variable),
            }
        }
        self.empty_password_variable.take_if(|_| may_be_open);
        if !unknown.is_empty() {
            self.warnings.push(format!("ignoring unknown variables: {}", unknown.join(", ")));
        }
        Ok(())
    }

    /// Reads flags in the syntax of Go's `flag` package.
    fn read_command_line(&mut self, words: &[String]) -> Result<(), String> {
        let mut words = words.iter();
        while let Some(word) = words.next() {
            let Some(name) = flag_name(word) else {
                return Err(format!(
                    "unexpected argument {word:?}: etcd's subcommands are not supported, and a boolean flag takes its \
                     value after an equals sign"
                ));
            };
            let unknown = || format!("unknown flag --{name}; {}", flags::suggestion(name));
            let flag = flags::find(name).ok_or_else(unknown)?;
            let text = match word.split_once('=') {
                Some((_, text)) => text,
                None if flag.is_switch => "true",
                None => {
                    let next = words.next().filter(|next| !next.starts_with("--"));
                    next.ok_or_else(|| format!("--{name} needs a value"))?
                }
            };
            self.set(flag, text, format!("--{name}"))?;
        }
        Ok(())
    }

    /// Reads the configuration file. As in etcd it replaces all flags and variables, but one that restricts access is not
    /// dropped silently.
    fn replace_with_file(&mut self, file: &Value) -> Result<(), String> {
        let path = &file.text;
        let unreadable = |why: &dyn Display| format!("{}: cannot read {path}: {why}", file.origin);
        let bytes = std::fs::read(path).map_err(|error| unreadable(&error))?;
        let text = text::decode(&bytes).map_err(|error| unreadable(&error))?;
        let table = parse_yaml(&text).map_err(|error| unreadable(&error))?;
        if table.is_empty() {
            self.warnings.push(format!("configuration file {path} is empty"));
        }
        let mut replaced = std::mem::take(&mut self.by_name);
        self.by_name.extend(
            ["http-addr", "dry-run", "root-password-file", "open"]
                .into_iter()
                .filter_map(|name| replaced.remove_entry(name)),
        );
        self.read_section("", table, path)?;
        for value in replaced.into_values() {
            if self.text(value.flag.name) == Some(&value.text) {
                continue;
            }
            let problem = format!("{} does not apply when {path} is given", value.origin);
            if value.flag.treatment == Treatment::Security || refusal(&value).is_some() {
                return Err(format!("{problem}; move it into that file, or remove it"));
            }
            self.warnings.push(problem);
        }
        Ok(())
    }

    fn read_section(
        &mut self,
        section: &str,
        table: config::Map<String, config::Value>,
        path: &str,
    ) -> Result<(), String> {
        for (key, value) in BTreeMap::from_iter(table) {
            let origin = format!("{section}{key} in {path}");
            let is_section = section.is_empty() && SECTIONS.contains(&&*key);
            match (flags::find(&flag_for_key(section, &key)), value.kind) {
                (_, ValueKind::Nil) => {}
                (_, ValueKind::Table(inner)) if is_section => {
                    self.read_section(&format!("{key}."), inner, path)?
                }
                (Some(flag), ValueKind::Table(_)) if flag.name != "discovery-config" => {
                    return Err(format!("{origin}: expected a value, not a section"));
                }
                (Some(flag), kind) => self.set(flag, &flatten(kind), origin)?,
                // etcd skips unknown keys, so working files have some. In a section, one may be a misspelt restriction.
                (None, ValueKind::Table(_)) => {
                    return Err(format!(
                        "{origin}: unknown section; expected {}",
                        SECTIONS.join(", ")
                    ));
                }
                (None, _) if is_section || !section.is_empty() => {
                    return Err(format!("{origin}: unknown key; correct or remove it"));
                }
                (None, _) => self.warnings.push(format!("ignoring the unknown key {origin}")),
            }
        }
        Ok(())
    }
}

/// The sections of the configuration file.
const SECTIONS: [&str; 3] =
    ["client-transport-security", "peer-transport-security", "socket-options"];

/// Returns the name in `-name`, `--name` or `--name=value`.
pub fn flag_name(word: &str) -> Option<&str> {
    word.strip_prefix("--").or(word.strip_prefix('-'))?.split('=').next()
}

fn flag_for_key(section: &str, key: &str) -> String {
    let side = section.split('-').next().unwrap_or_default();
    match (side, key) {
        ("client" | "peer", "allowed-cn" | "allowed-hostname") => format!("{side}-cert-{key}"),
        ("client", "skip-client-san-verification") => format!("peer-{key}"),
        ("peer" | "socket", _) if !key.starts_with(side) => format!("{side}-{key}"),
        _ => key.to_owned(),
    }
}

/// Returns a value of the file as the text of a flag.
fn flatten(kind: ValueKind) -> String {
    match kind {
        ValueKind::Array(items) => {
            Vec::from_iter(items.into_iter().map(|item| flatten(item.kind))).join(",")
        }
        scalar => scalar.to_string(),
    }
}

fn refusal(value: &Value) -> Option<String> {
    let Treatment::Unsupported { default, reason } = value.flag.treatment else { return None };
    (value.text != default).then(|| format!("{} is not supported: {reason}", value.origin))
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// Reads a line of variables and flags.
    pub fn read(line: &str) -> Result<Values, String> {
        let (variables, words): (Vec<_>, Vec<_>) =
            line.split_terminator(' ').map(String::from).partition(|it| it.starts_with("ETCD_"));
        Values::read(&words, variables.iter().map(|it| key_and_value(it).unwrap()))
    }

    fn read_file(text: &str, line: &str) -> Result<Values, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        read(&format!("--config-file={} {line}", file.path().display()))
    }

    #[test]
    fn flags_have_go_syntax_and_override_variables() {
        let variables = "ETCD_NAME=a ETCD_DATA_DIR=\"/d\"\r ETCD_WAL_DIR= ETCD_PORT=1";
        let flags =
            "-name b --client-cert-auth --experimental-initial-corrupt-check=1 --auto-tls=F";
        let values = read(&format!("{variables} {flags}")).unwrap();
        let texts = ["name", "data-dir", "wal-dir"].map(|name| values.text(name));
        assert_eq!(texts, [Some("b"), Some("/d"), None]);
        assert!(values.is_on("client-cert-auth"));
        assert_eq!(values.ineffective(), ["--initial-corrupt-check"]);
        assert_eq!(values.warnings, ["ignoring unknown variables: ETCD_PORT"]);
    }

    #[test]
    fn file_replaces_flags_and_variables() {
        let text = "\u{feff}name: a\r\nwal-dir:\r\nproxy: 'off'\r\nlog-outputs: [stderr, stdout]\r\n\
            peer-transport-security:\r\n  cert-file: p\r\n  client-cert-auth: true\r\n  allowed-cn:\r\n";
        let values = read_file(text, "ETCD_DATA_DIR=/d --name=b --peer-cert-file=p").unwrap();
        let texts = ["name", "data-dir", "log-outputs", "peer-cert-file"].map(|it| values.text(it));
        assert_eq!(texts, [Some("a"), None, Some("stderr,stdout"), Some("p")]);
        assert!(values.is_on("peer-client-cert-auth") && !values.is_on("client-cert-auth"));
        assert_eq!(values.warnings.len(), 2);
    }

    #[test]
    fn restrictions_are_never_dropped() {
        for (values, expected) in [
            (read("ETCD_HOST_WHITELIST=a"), "ETCD_HOST_WHITELIST is not supported"),
            (read("--enable-v2"), "--enable-v2 is not supported"),
            (read("--client-cert-auth=ture"), "expected true or false"),
            (read("--client-cert-auth true"), "unexpected argument"),
            (read("--client-cert-aut"), "did you mean --client-cert-auth?"),
            (read("--name --client-cert-auth"), "--name needs a value"),
            (read_file("name: a", "--client-cert-auth"), "move it into that file"),
            (read_file("name: a", "ETCD_PEER_CERT_ALLOWED_CN=a"), "move it into that file"),
            (read_file("client-transport-security: {trusted-ca: a}", ""), "unknown key"),
            (read_file("client-security: {cert-file: a}", ""), "unknown section"),
        ] {
            let error = values.err().expect(expected);
            assert!(error.contains(expected), "{error}");
        }
    }
}
