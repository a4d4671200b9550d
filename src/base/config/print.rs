//! The effective configuration as YAML, for `conure-db --check-config`.
//!
//! The output is itself a configuration file that yields the same settings. The cluster secret is replaced by a
//! comment, because a placeholder such as `***` would be read back as the secret.

use std::fmt::{self, Write};
use std::path::PathBuf;

use super::Config;
use super::settings;
use super::value::Yaml;

impl Config {
    /// Formats every effective setting together with its source.
    pub fn to_yaml(&self) -> String {
        let mut yaml = String::new();
        self.write_yaml(&mut yaml).expect("writing to a String cannot fail");
        yaml
    }

    fn write_yaml(&self, yaml: &mut String) -> fmt::Result {
        let mut section = "";
        for setting in settings::all() {
            let (parent, name) = setting.key.split_once('.').unwrap_or(("", setting.key));
            if parent != section {
                writeln!(yaml, "{parent}:")?;
                section = parent;
            }
            let indent = if parent.is_empty() { "" } else { "  " };
            let line = match (setting.show)(self).or_else(|| self.loaded_secret_file(setting.key)) {
                Some(value) => format!("{indent}{name}: {value}"),
                None => format!("{indent}# {name}: {}", self.placeholder(setting.key)),
            };
            match self.origins.get(setting.key) {
                Some(origin) => writeln!(yaml, "{line}  # {}", origin.escape_debug())?,
                None => writeln!(yaml, "{line}")?,
            }
        }
        Ok(())
    }

    /// Returns the value of `key` if it is a secret file that [`Config::load`] has read. That leaves the path only in the
    /// origin of the secret.
    fn loaded_secret_file(&self, key: &str) -> Option<String> {
        let origin = self.origins.get(key.strip_suffix("_file")?)?;
        Some(PathBuf::from(origin.strip_prefix(key)?.strip_prefix(' ')?).yaml())
    }

    fn placeholder(&self, key: &str) -> &'static str {
        match key {
            "cluster_secret" if self.cluster_secret.is_some() => "(set, not shown)",
            "root_password_hash" | "encryption_key" | "tls.ca" | "tls.certificate" | "tls.key"
            | "tls.crl"
                if self.origins.contains_key(key) =>
            {
                "(set, not shown)"
            }
            "former_cluster_secret" if self.former_cluster_secret.is_some() => "(set, not shown)",
            "bootstrap" if self.bootstraps() => "(not set; defaults to true)",
            "bootstrap" => "(not set; defaults to false with seeds, cluster or join)",
            "etcd_addr" => "(not set; defaults to 127.0.0.1:2379 if that is free)",
            _ => "(not set)",
        }
    }
}
