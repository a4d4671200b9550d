//! Finds and unpacks the files that released versions wrote.

use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::harness::process::run;

/// The subdirectories of `tests/compatibility/released` that hold the files of each release.
pub const RELEASE_0_1: &str = "60ba61c";
pub const RELEASE_0_2: &str = "ce484c4";
pub const RELEASE_0_3: &str = "e58f310";
pub const RELEASE_0_4: &str = "2728928";
pub const RELEASE_0_5: &str = "0ce0d29";
pub const RELEASE_0_6: &str = "decf52d";
pub const RELEASE_0_7: &str = "d5fce0b";
pub const RELEASE_0_8: &str = "45853ea";

pub fn release_file(release: &str, file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/compatibility/released")
        .join(release)
        .join(file)
}

/// Runs a command that must succeed, and returns its standard output.
pub async fn output_of(command: Command) -> Vec<u8> {
    let line = format!("{command:?}");
    let output = run(command).await;
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{line}: {}\n{errors}", output.status);
    output.stdout
}

pub async fn gunzip(release: &str, file: &str) -> Vec<u8> {
    let mut gzip = Command::new("gzip");
    gzip.arg("-dc").arg(release_file(release, file));
    output_of(gzip).await
}

pub async fn extract(release: &str, archive: &str) -> TempDir {
    let dir = TempDir::new().unwrap();
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(release_file(release, archive)).arg("-C").arg(dir.path());
    output_of(tar).await;
    dir
}
