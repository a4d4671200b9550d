//! A node's first start in situations that new users encounter: the container image, etcd's data directory, and data
//! directories that were moved or copied.

mod etcd_directory;
mod image;
mod init;
mod log_directory;
mod metastore;
mod secrets;

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command};

use conure_harness::node::clean_command;
use conure_harness::{DEFAULT_TIMEOUT, free_port, until};
use tempfile::NamedTempFile;

/// Returns a command that runs `conure-db` in `directory`. Arguments are separated by spaces.
fn conure_db(directory: &Path, arguments: &str) -> Command {
    let mut command = clean_command(Path::new(env!("CARGO_BIN_EXE_conure-db")));
    command.current_dir(directory).args(arguments.split_whitespace());
    command
}

fn port() -> u16 {
    free_port().unwrap()
}

/// Returns the flags that put a Raft node on free ports, and the HTTP port among them.
fn free_addresses() -> (String, u16) {
    let (raft, http) = (port(), port());
    (format!("--raft-addr 127.0.0.1:{raft} --http-addr 127.0.0.1:{http} --etcd-addr none"), http)
}

/// Runs a command to completion, and returns its exit status and output.
async fn run(command: Command) -> (i32, String) {
    Process::spawn(command).wait().await
}

/// A process that is killed when it is dropped.
struct Process {
    child: Child,
    output: NamedTempFile,
}

impl Process {
    fn spawn(mut command: Command) -> Process {
        let output = NamedTempFile::new().unwrap();
        let open = || File::options().append(true).open(output.path()).unwrap();
        let child = command.stdout(open()).stderr(open()).spawn().unwrap();
        Process { child, output }
    }

    fn output(&self) -> String {
        fs::read_to_string(self.output.path()).unwrap()
    }

    async fn wait(mut self) -> (i32, String) {
        let exited = async || self.child.try_wait().unwrap();
        let status = until("the process to exit", DEFAULT_TIMEOUT, exited).await;
        let status = status.unwrap_or_else(|error| panic!("{error}\n{}", self.output()));
        (status.code().unwrap(), self.output())
    }

    /// Repeats a request to this process until it succeeds, and returns the body of the response.
    async fn request(&mut self, method: &str, port: u16, path: &str, body: &str) -> String {
        let http = conure_harness::http().build().unwrap();
        let url = format!("http://127.0.0.1:{port}{path}");
        let attempt = async || {
            assert!(self.child.try_wait().unwrap().is_none(), "{}", self.output());
            let request = http.request(method.parse().unwrap(), &url);
            let response = request.body(body.to_owned()).send().await.ok()?;
            response.error_for_status().ok()?.text().await.ok()
        };
        let body = until(&url, DEFAULT_TIMEOUT, attempt).await;
        body.unwrap_or_else(|error| panic!("{error}\n{}", self.output()))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
