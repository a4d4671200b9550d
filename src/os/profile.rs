//! The operator's folder, which `conure-db init` writes and `conuresh --profile` reads.

use std::path::PathBuf;

use crate::text;

/// The admin that a new cluster has.
pub const ADMIN_NAME: &str = "root";

/// The paths in an operator's folder. It is also the directory of a CA for `conure-db cert`.
pub struct Profile {
    pub dir: PathBuf,
}

impl Profile {
    /// Returns the file with the URLs of the nodes, one per line.
    pub fn servers(&self) -> PathBuf {
        self.dir.join("servers")
    }

    pub fn ca(&self) -> PathBuf {
        self.dir.join("ca.crt")
    }

    /// Returns the files of the admin's certificate and key.
    pub fn identity(&self) -> (PathBuf, PathBuf) {
        let dir = self.dir.join(ADMIN_NAME);
        (dir.join("tls.crt"), dir.join("tls.key"))
    }
}

/// Returns the URLs in the text of [`Profile::servers`], without comments. Commas separate them too, as in `--server`.
pub fn parse_servers(contents: &str) -> Vec<String> {
    let lines = contents.split(['\r', '\n']).filter_map(|line| line.split('#').next());
    let urls = lines.flat_map(|line| line.split(',')).map(text::unquoted);
    urls.filter(|url| !url.is_empty()).map(str::to_owned).collect()
}
