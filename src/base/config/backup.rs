//! The settings of the continuous backup.

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use url::Url;

use super::paths;
use crate::text;

#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupSettings {
    /// The shortest time between two uploads.
    pub interval: Duration,
    /// The time for which every revision stays restorable; zero deletes nothing.
    pub retention: Duration,
    pub snapshot_interval: Duration,
    /// The size of the log that a node keeps because the location lacks it.
    pub max_log_bytes: u64,
    /// Whether a node restores the newest state instead of bootstrapping an empty cluster.
    pub restore_if_empty: bool,
    /// The time between two readings of the newest snapshot and the log after it.
    pub verify_interval: Duration,
    pub verify_bytes_per_second: u64,
}

impl Default for BackupSettings {
    fn default() -> BackupSettings {
        BackupSettings {
            interval: Duration::from_millis(500),
            retention: Duration::from_hours(7 * 24),
            snapshot_interval: Duration::from_hours(24),
            max_log_bytes: 1 << 30,
            restore_if_empty: false,
            verify_interval: Duration::from_hours(6),
            verify_bytes_per_second: 8 << 20,
        }
    }
}

/// A directory, or a path in a bucket: `s3://`, `gs://` or `az://`.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub struct BackupLocation(pub Place);

#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Place {
    #[display("{}", _0.display())]
    Directory(PathBuf),
    Bucket(Url),
}

impl FromStr for BackupLocation {
    type Err = String;

    /// An error does not quote a URL, which may contain a secret.
    fn from_str(input: &str) -> Result<BackupLocation, String> {
        let input = text::unquoted(input);
        if !input.contains(":/") {
            return paths::directory(input).map(|path| BackupLocation(Place::Directory(path)));
        }
        let url = parse_url(input)?;
        let options: &[&str] = match (url.scheme(), url.to_file_path()) {
            ("file", Ok(path)) => return Ok(BackupLocation(Place::Directory(path))),
            ("s3", _) => &["endpoint", "region"],
            ("az", _) => &["endpoint"],
            ("gs", _) => &[],
            (scheme, _) => {
                return Err(format!(
                    "has the unknown scheme {scheme}; use s3, gs, az or a directory"
                ));
            }
        };
        if url.host_str().is_none_or(str::is_empty)
            || url.port().is_some()
            || url.fragment().is_some()
        {
            return Err(
                "is not of the form SCHEME://BUCKET/PATH; name a server with ?endpoint=URL".into(),
            );
        }
        for (name, value) in url.query_pairs() {
            if !options.contains(&&*name) {
                return Err(format!(
                    "has the unknown option {name:?}; s3 takes endpoint and region, and az takes endpoint"
                ));
            }
            if name == "endpoint"
                && !parse_url(&value).is_ok_and(|url| ["http", "https"].contains(&url.scheme()))
            {
                return Err("has an invalid endpoint; write http://HOST or https://HOST, without credentials".into());
            }
        }
        Ok(BackupLocation(Place::Bucket(url)))
    }
}

fn parse_url(input: &str) -> Result<Url, String> {
    match Url::parse(input) {
        Ok(url) if url.username().is_empty() && url.password().is_none() => Ok(url),
        Err(error) if !input.contains('@') => Err(format!("is not a valid URL: {error}")),
        _ => Err("contains credentials; give them in the provider's variables, such as AWS_SECRET_ACCESS_KEY".into()),
    }
}
