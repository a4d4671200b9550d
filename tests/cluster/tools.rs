//! Runs the offline tools, and inspects the files that they work on.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use crate::harness::process::{conure_db, run};

/// Returns the exit status of a command, and both of its outputs.
pub async fn outcome(command: Command) -> (Option<i32>, String) {
    let Output { status, stdout, stderr } = run(command).await;
    (status.code(), String::from_utf8([stdout, stderr].concat()).expect("valid UTF-8"))
}

pub async fn tool(arguments: &[&str]) -> (Option<i32>, String) {
    let mut command = conure_db();
    command.args(arguments);
    outcome(command).await
}

#[track_caller]
pub fn assert_exit((code, output): (Option<i32>, String), expected_code: i32, expected: &str) {
    assert!(code == Some(expected_code) && output.contains(expected), "{code:?}: {output}");
}

/// Returns the contents of all files at or below a path.
pub fn files_in(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    match path.read_dir() {
        Ok(entries) => entries.flat_map(|entry| files_in(&entry.unwrap().path())).collect(),
        Err(_) => BTreeMap::from([(path.to_owned(), std::fs::read(path).unwrap())]),
    }
}

/// Returns whether any file at or below a path contains `text`.
pub fn contains(path: impl AsRef<Path>, text: &str) -> bool {
    let status = Command::new("grep").args(["-rqF", text]).arg(path.as_ref()).status().unwrap();
    assert_ne!(status.code(), Some(2), "grep failed");
    status.success()
}

/// A temporary directory whose paths are strings, for command lines.
pub struct Scratch(tempfile::TempDir);

impl Scratch {
    pub fn new() -> Scratch {
        Scratch(tempfile::tempdir().unwrap())
    }

    pub fn path(&self, name: &str) -> String {
        self.0.path().join(name).to_str().unwrap().to_owned()
    }

    /// Writes a key file and returns its flag. Each hexadecimal digit stands for a key, and `-` for the line `none`.
    pub fn key_flag(&self, digits: &str) -> String {
        let line =
            |digit: char| if digit == '-' { "none".into() } else { digit.to_string().repeat(64) };
        let path = self.path(&format!("key {digits}"));
        std::fs::write(&path, Vec::from_iter(digits.chars().map(line)).join("\n")).unwrap();
        format!("--encryption-key-file={path}")
    }
}
