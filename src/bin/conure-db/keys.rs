//! Loads the encryption keys from a file, a command or the settings of a node.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use conure_base::config::{Cli, Config, Secret};
use conure_storage::storage::encryption::Keyring;
use conure_storage::storage::engine::IS_ROCKSDB;
use tokio::io::AsyncReadExt;
use tokio::process::Command;

use crate::backup::shell_quote;
use crate::offline::Failure;

/// Enough for a daily rotation over forty years.
const MAX_BYTES: u64 = 1 << 20;
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

// The ids differ from those of the node's flags, which global flags would overwrite.
#[derive(clap::Args)]
pub struct KeySource {
    /// File with the encryption keys, one per line
    #[arg(
        id = "key_file",
        long = "encryption-key-file",
        global = true,
        value_name = "PATH",
        env = "CONURE_ENCRYPTION_KEY_FILE"
    )]
    encryption_key_file: Option<PathBuf>,
    /// Program that prints the encryption keys, with its arguments
    #[arg(
        id = "key_command",
        long = "encryption-key-command",
        global = true,
        value_name = "COMMAND",
        env = "CONURE_ENCRYPTION_KEY_COMMAND",
        hide_env_values = true,
        conflicts_with = "key_file"
    )]
    encryption_key_command: Option<String>,
    /// Settings file of a node, from which the encryption keys are taken
    #[arg(id = "key_settings", long = "config", global = true, value_name = "PATH", conflicts_with_all = ["key_file", "key_command"])]
    settings_file: Option<PathBuf>,
    #[arg(skip)]
    encryption_key: Option<Secret>,
}

#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The setting or the keys are invalid.
    #[error("{0}")]
    Invalid(String),
    /// The source failed, which may be temporary.
    #[error("{0}")]
    Unavailable(String),
}

impl From<KeyError> for Failure {
    fn from(error: KeyError) -> Failure {
        Failure::cannot_open(error)
    }
}

impl KeySource {
    pub fn of_node(config: &Config) -> KeySource {
        KeySource {
            encryption_key_file: config.encryption_key_file.clone(),
            encryption_key_command: config.encryption_key_command.clone(),
            settings_file: None,
            encryption_key: config.encryption_key.clone(),
        }
    }

    /// Reads the file of `--config`, if one is given.
    pub fn node_settings(&self) -> Result<Option<Config>, KeyError> {
        let Some(path) = &self.settings_file else { return Ok(None) };
        let cli = Cli { config: Some(path.to_string_lossy().into_owned()), ..Cli::default() };
        Config::load_with(&cli, [])
            .map(Some)
            .map_err(|errors| KeyError::Invalid(errors.to_string()))
    }

    pub fn load(&self) -> Result<Keyring, KeyError> {
        if let Some(config) = self.node_settings()? {
            return KeySource::of_node(&config).load();
        }
        let (source, read) =
            match (&self.encryption_key, &self.encryption_key_file, &self.encryption_key_command) {
                (None, None, None) => return Ok(Keyring::default()),
                _ if IS_ROCKSDB => {
                    let message =
                        "a binary built with RocksDB supports no encryption; remove the key";
                    return Err(KeyError::Invalid(message.into()));
                }
                (Some(keys), ..) => ("encryption_key".to_owned(), Ok(keys.expose().to_vec())),
                (_, Some(path), _) => {
                    (format!("encryption_key_file {}", path.display()), read_file(path))
                }
                (.., Some(command)) => ("encryption_key_command".to_owned(), run_command(command)),
            };
        let bytes = read.map_err(|error| KeyError::Unavailable(format!("{source}: {error}")))?;
        let keys = match bytes.len() as u64 {
            MAX_BYTES.. => Err("found 1 MiB or more; expected one key per line".to_owned()),
            _ => Keyring::parse(&bytes, rand::random),
        };
        keys.map_err(|problem| KeyError::Invalid(format!("{source}: {problem}")))
    }

    /// Returns the flag that gives a node the same keys, after a space, or an empty string.
    pub fn flag(&self) -> String {
        if let Some(path) = &self.settings_file {
            return format!(" --config {}", shell_quote(path));
        }
        self.setting()
            .map(|(kind, value)| format!(" --encryption-key-{kind} {value}"))
            .unwrap_or_default()
    }

    /// Returns the same as a shell assignment, before a space.
    pub fn variable(&self) -> String {
        self.setting()
            .map(|(kind, value)| format!("CONURE_ENCRYPTION_KEY_{}={value} ", kind.to_uppercase()))
            .unwrap_or_default()
    }

    /// Returns the last word of the setting's name, and its quoted value.
    fn setting(&self) -> Option<(&str, String)> {
        let file = self.encryption_key_file.as_ref().map(|path| ("file", shell_quote(path)));
        file.or_else(|| {
            Some(("command", shell_quote(self.encryption_key_command.as_ref()?.as_ref())))
        })
    }
}

fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_BYTES).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Runs a command without a shell, and returns its output. It shares this process's standard error.
#[tokio::main(flavor = "current_thread")]
async fn run_command(command: &str) -> io::Result<Vec<u8>> {
    let words = shlex::split(command).unwrap_or_default();
    let Some((program, arguments)) = words.split_first() else {
        return Err(io::Error::other(
            "expected a program and its arguments, with all quotes closed",
        ));
    };
    let run = async {
        let mut command = Command::new(program);
        command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
        let (mut child, mut bytes) = (command.spawn()?, Vec::new());
        let output = child.stdout.take().expect("the output is piped");
        output.take(MAX_BYTES).read_to_end(&mut bytes).await?;
        let status = child.wait().await?;
        status.success().then_some(bytes).ok_or_else(|| io::Error::other(status.to_string()))
    };
    let result = tokio::time::timeout(COMMAND_TIMEOUT, run).await;
    let timed_out = |_| Err(io::Error::other(format!("no result within {COMMAND_TIMEOUT:?}")));
    result
        .unwrap_or_else(timed_out)
        .map_err(|error| io::Error::other(format!("{program} failed: {error}")))
}
