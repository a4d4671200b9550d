//! Loading of the configuration from the settings file, the secret files and the environment.
//!
//! The I/O for the configuration is concentrated here. The binary calls it at startup, and when it checks the files again.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

use config::ValueKind;

use super::error::{ConfigError, ConfigErrors};
use super::{Cli, Config, Secret, layers, paths, settings, value};
use crate::text;
use crate::types::Compression;

impl Config {
    /// Loads the configuration of this process. A secret given as a file is read into [`Config::cluster_secret`].
    pub fn load(cli: &Cli) -> Result<Config, ConfigErrors> {
        Config::load_with(cli, variables())
    }

    /// Works like [`Config::load`], with these environment variables.
    pub fn load_with(
        cli: &Cli,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Config, ConfigErrors> {
        let file = match &cli.config {
            Some(argument) if !is_empty_variable(FILE_VARIABLE, argument) => {
                Some(settings_file(argument)?)
            }
            _ => None,
        };
        let file = file.as_ref().map(|(path, text)| (path.as_str(), text.as_str()));
        Config::load_layers(file, environment, cli)
    }

    /// Works like [`Config::from_layers`], and also reads the secrets from their files.
    pub(super) fn load_layers(
        file: Option<(&str, &str)>,
        environment: impl IntoIterator<Item = (String, String)>,
        cli: &Cli,
    ) -> Result<Config, ConfigErrors> {
        let mut config = Config::from_layers(file, environment, cli)?;
        if let Some((path, text)) = file
            && text::trimmed(text).is_empty()
        {
            config.warnings.push(format!("configuration file {path} is empty"));
        }
        let (file, origins) = (&mut config.cluster_secret_file, &mut config.origins);
        if let Some(secret) = read_secret("cluster_secret", file, origins)? {
            config.cluster_secret = Some(secret);
        }
        let file = &mut config.former_cluster_secret_file;
        if let Some(secret) = read_secret("former_cluster_secret", file, &mut config.origins)? {
            config.former_cluster_secret = Some(secret);
        }
        if let Some(token) = config.read_admin_token()? {
            config.admin_token = Some(token);
        }
        config.read_root_password()?;
        Ok(config)
    }

    /// Reads `admin_token_file` as it is now.
    pub fn read_admin_token(&self) -> Result<Option<Secret>, ConfigError> {
        let Some(path) = &self.admin_token_file else { return Ok(None) };
        let origin = self.origin("admin_token_file");
        let text = read(&path.to_string_lossy(), &format!("admin_token_file ({origin})"), "")?;
        let token = Secret::new(text);
        if token.expose().len() < MIN_TOKEN_BYTES {
            return Err(ConfigError::BadValue {
                key: "admin_token_file",
                origin,
                problem: format!("refers to {}, whose token is too short", path.display()),
                good: "a file with a token of at least 16 characters, such as the output of `openssl rand -hex 32`",
            });
        }
        Ok(Some(token))
    }

    /// Returns the settings and the paths of the secret files whose changes need a restart.
    pub fn files_read_at_start(&self) -> Vec<(&'static str, PathBuf)> {
        // `read_secret` leaves the path only in the origin.
        let source = |key, file_key: &'static str| {
            let path = self.origins.get(key)?.strip_prefix(file_key)?.strip_prefix(' ')?;
            Some((file_key, path.into()))
        };
        let files = [
            source("cluster_secret", "cluster_secret_file"),
            source("former_cluster_secret", "former_cluster_secret_file"),
            self.encryption_key_file.clone().map(|path| ("encryption_key_file", path)),
        ];
        files.into_iter().flatten().collect()
    }

    /// Builds the configuration from a file (its path and text), environment variables and flags.
    pub fn from_layers(
        file: Option<(&str, &str)>,
        environment: impl IntoIterator<Item = (String, String)>,
        cli: &Cli,
    ) -> Result<Config, ConfigErrors> {
        let mut errors = Vec::new();
        let mut stack = vec![layers::mode(&cli.defaults, &mut errors)];
        if let Some((path, text)) = file {
            stack.push(layers::file(path, text, &mut errors));
        }
        stack.push(layers::environment(environment, &mut errors));
        stack.push(layers::flags(cli.settings(), &mut errors));
        layers::merge(stack, errors)
    }
}

/// Returns the environment variables of this process.
pub(super) fn variables() -> impl Iterator<Item = (String, String)> {
    // A variable that is not UTF-8 gets replacement characters, which make it an invalid value of its setting.
    let lossy = |text: OsString| text.to_string_lossy().into_owned();
    std::env::vars_os().map(move |(name, value)| (lossy(name), lossy(value)))
}

/// Reads the secret for `key` from `file`. Clears `file`, because `check` refuses a configuration that has both a
/// secret and its file.
fn read_secret(
    key: &'static str,
    file: &mut Option<PathBuf>,
    origins: &mut BTreeMap<&'static str, String>,
) -> Result<Option<Secret>, ConfigError> {
    let Some(path) = file.take() else { return Ok(None) };
    let file_key = settings::find(&format!("{key}_file")).map_or(key, |setting| setting.key);
    let origin = origins.remove(file_key).unwrap_or_else(|| "default".to_owned());
    let set_by = format!("{file_key} ({origin})");
    let hint = "; encode a binary secret as text, for example with base64";
    let text = read(&path.to_string_lossy(), &set_by, hint)?;
    let text = text.trim_end_matches(['\r', '\n']);
    if text.is_empty() {
        return Err(ConfigError::BadValue {
            key: file_key,
            origin,
            problem: format!("refers to {}, which is empty", path.display()),
            good: "the path of a file that contains the secret",
        });
    }
    origins.insert(key, format!("{file_key} {}", path.display()));
    Ok(Some(Secret::new(text)))
}

/// Resolves `--data-dir` or its variable for an offline tool, exactly as a node would. Returns the directory and any
/// warnings.
pub fn data_dir(argument: &str) -> Result<(PathBuf, Vec<String>), String> {
    if is_empty_variable("CONURE_DATA_DIR", argument) {
        return Ok((Config::default().data_dir, Vec::new()));
    }
    let mut warnings = Vec::new();
    let path = paths::data_dir(&ValueKind::String(argument.to_owned()), &mut warnings)?;
    Ok((path, warnings))
}

/// Resolves `--node-id` or its variable for a node that is not running yet.
pub fn node_id(argument: &str) -> Result<String, String> {
    match is_empty_variable("CONURE_NODE_ID", argument) {
        true => Ok(Config::default().node_id),
        false => value::node_name(&ValueKind::String(argument.to_owned())),
    }
}

/// Resolves `storage.compression` for an offline tool, from its flag or else from its variable.
pub fn compression(argument: Option<&str>) -> Result<Compression, String> {
    const VARIABLE: &str = "CONURE_STORAGE__COMPRESSION";
    let variable = std::env::var(VARIABLE).ok().filter(|text| !is_empty_variable(VARIABLE, text));
    let Some(text) = argument.map(str::to_owned).or(variable) else {
        return Ok(Compression::default());
    };
    let origin = if argument.is_some() { "--compression" } else { VARIABLE };
    value::compression(&ValueKind::String(text))
        .map_err(|problem| format!("{origin} {problem}; expected value, dictionary or off"))
}

/// The minimum length of the admin token.
const MIN_TOKEN_BYTES: usize = 16;

/// The environment variable for `--config`.
const FILE_VARIABLE: &str = "CONURE_CONFIG";

/// Returns whether `argument` comes from an empty variable, which counts as unset, rather than from a flag.
fn is_empty_variable(variable: &str, argument: &str) -> bool {
    text::unquoted(argument).is_empty()
        && std::env::var(variable).is_ok_and(|text| text == argument)
}

/// Returns the path and the text of the settings file.
fn settings_file(argument: &str) -> Result<(String, String), ConfigError> {
    let origin = format!("--config or {FILE_VARIABLE}");
    let path = paths::file(argument).map_err(|problem| ConfigError::BadValue {
        key: "config",
        origin: origin.clone(),
        problem,
        good: "the path of a YAML file, such as /etc/conuredb/conure-db.yml",
    })?;
    let path = path.to_string_lossy().into_owned();
    let text = read(&path, &origin, "")?;
    Ok((path, text))
}

#[allow(clippy::disallowed_methods, reason = "read once by the binary, before there is a Disk")]
fn read(path: &str, origin: &str, hint: &'static str) -> Result<String, ConfigError> {
    let (path, origin) = (path.to_owned(), origin.to_owned());
    let bytes = match std::fs::read(&path) {
        Ok(bytes) => bytes,
        Err(source) => return Err(ConfigError::Unreadable { path, origin, source }),
    };
    match text::decode(&bytes) {
        Ok(text) => Ok(text.into_owned()),
        Err(source) => Err(ConfigError::NotText { path, origin, source, hint }),
    }
}
