//! KVS mode: its configuration file, as settings of a node and of its part among the others.

use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::process::ExitCode;

use conuredb::config::Cli;
use conuredb::config::kvs::{FILE, KvsConfig};
use conuredb::os::process;
use conuredb::text;
use conuredb::threads;

use crate::eventual::EventualPart;
use crate::serve;

/// The program's name that stands for the subcommand.
const NAME: &str = "kvs";

/// What `info` shows: not that the node is a cluster of its own, with a leader.
const INFO: &str = "info,conuredb::actors::raft=warn,conuredb::actors::node=warn,conuredb::actors::node::open=info";

/// A node of an eventually consistent store, with the configuration file and the API of KVS.
///
/// Every node takes writes, also alone, and tells the others of them. The file is written if it is not there. What it has no
/// name for is set by the environment, such as CONURE_STORAGE__CACHE_BYTES. A program that is called kvs, by a link say, does
/// the same without the subcommand.
#[derive(clap::Args)]
pub struct Args {
    /// The configuration
    #[arg(value_name = "FILE", default_value = FILE)]
    file: String,
}

/// The arguments of this process. Under the name of KVS the subcommand is understood.
pub fn arguments(given: Vec<OsString>) -> Vec<OsString> {
    let is_kvs =
        given.first().and_then(|it| Path::new(it).file_name()).is_some_and(|it| it == NAME);
    if !is_kvs {
        return given;
    }
    let is_version = given.get(1).is_some_and(|it| it == "--version" || it == "-V");
    // The usage begins with the first word.
    let command = ["conure-db"].into_iter().chain((!is_version).then_some(NAME));
    command.map(OsString::from).chain(given.into_iter().skip(1)).collect()
}

pub fn run(args: &Args) -> ExitCode {
    // So that `pkill kvs` finds it whatever the file is called.
    threads::name(c"kvs");
    match read(&args.file) {
        Ok(config) => serve::run_in_part(&settings(&config), Some(EventualPart::of(config))),
        Err(reason) => {
            eprintln!("{NAME}: {reason}");
            ExitCode::from(2)
        }
    }
}

/// Reads the file, or writes the first one.
fn read(path: &str) -> Result<KvsConfig, String> {
    let hostname = process::hostname();
    let bytes = match fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            let first = KvsConfig::of(&hostname);
            let written = Path::new(path).parent().map_or(Ok(()), fs::create_dir_all);
            let written = written.and_then(|()| fs::write(path, first.to_yaml()));
            written
                .map_err(|error| format!("cannot write {path}, which is not there yet: {error}"))?;
            return Ok(first);
        }
        Err(error) => return Err(format!("cannot read {path}: {error}")),
    };
    let text =
        text::decode_saved(&bytes).map_err(|error| format!("cannot read {path}, since {error}"))?;
    KvsConfig::parse(path, &text, &hostname).map_err(|errors| errors.to_string())
}

fn settings(config: &KvsConfig) -> Cli {
    let directory = Path::new(&config.data_dir).join(&config.node_id);
    let of_mode = [
        ("log_format", "json"),
        // Nobody calls there: a node is a cluster of its own.
        ("raft_addr", "127.0.0.1:7001"),
        ("etcd_addr", "none"),
    ];
    Cli {
        node_id: Some(config.node_id.clone()),
        http_addr: Some(config.address()),
        data_dir: Some(directory.to_string_lossy().into_owned()),
        log_level: Some(match config.log_level.as_str() {
            "info" => INFO.into(),
            level => level.to_owned(),
        }),
        defaults: of_mode.into_iter().map(|(key, text)| (key.into(), text.into())).collect(),
        ..Cli::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_the_program_stands_for_the_subcommand() {
        let words = |line: &str| {
            arguments(line.split(' ').map(OsString::from).collect()).join(" ".as_ref())
        };
        assert_eq!(words("./kvs node1.yaml"), "conure-db kvs node1.yaml");
        assert_eq!(words("./kvs"), "conure-db kvs");
        assert_eq!(words("./kvs --version"), "conure-db --version");
        assert_eq!(words("/bin/conure-db kvs a"), "/bin/conure-db kvs a");
    }
}
