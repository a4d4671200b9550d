//! Reads the users file of a KVS node, at the start and whenever it changes.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use conure_base::config::kvs::users;
use conure_node::actors::messages::replica::Replicas;
use conure_storage::text;
use conuredb::frontend::FileUsers;
use conuredb::frontend::options::{Options, Users};
use conuredb::types::Access;

/// A change is applied once two consecutive reads agree, so that a half-written file is not.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

const MAX_FILE_MIB: u64 = 16;

/// The valid contents of a users file.
pub struct UsersFile {
    pub path: PathBuf,
    pub rules: Access,
    warnings: Vec<String>,
    text: String,
    /// Whether a client certificate can identify a user.
    accepts_certificates: bool,
}

impl UsersFile {
    pub fn load(path: &Path, accepts_certificates: bool) -> Result<UsersFile, String> {
        UsersFile::parse(path, read(path)?, accepts_certificates)
    }

    fn parse(path: &Path, text: String, accepts_certificates: bool) -> Result<UsersFile, String> {
        let rules = users::parse(&text).map_err(|problem| invalid(path, &problem))?;
        let warnings = users::warnings(&text, &rules, accepts_certificates);
        Ok(UsersFile { path: path.to_owned(), rules, warnings, text, accepts_certificates })
    }

    /// Returns the warnings, each with the path of the file.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        self.warnings.iter().map(|warning| format!("users file {}: {warning}", self.path.display()))
    }

    /// Puts the rules in force, and follows the file for as long as the process runs.
    pub fn follow(self, replicas: &Replicas, options: &Options) -> Result<Users, String> {
        let UsersFile { path, rules, warnings, text, accepts_certificates } = self;
        let users = FileUsers::new(rules, replicas, options);
        let source = users.users();
        users.report_warnings(warnings);
        let thread = thread::Builder::new()
            .name("users-file".into())
            .spawn(move || follow(&path, text, accepts_certificates, &users));
        thread.map(|_| source).map_err(|error| format!("cannot start a thread: {error}"))
    }
}

fn follow(path: &Path, text: String, accepts_certificates: bool, users: &FileUsers) {
    let (mut handled, mut previous) = (Ok(text.clone()), Ok(text));
    loop {
        thread::sleep(POLL_INTERVAL);
        let current = read(path);
        if current == previous && current != handled {
            handled = current.clone();
            match current
                .clone()
                .and_then(|text| UsersFile::parse(path, text, accepts_certificates))
            {
                Ok(file) => {
                    file.warnings().for_each(|warning| log::warn!("{warning}"));
                    let count = file.rules.users.len();
                    users.apply(file.rules);
                    users.report_warnings(file.warnings);
                    log::info!("reread the users file {}: {count} users", path.display());
                }
                Err(error) => {
                    log::error!("keeping the earlier users: {error}");
                    users.report_error(error);
                }
            }
        }
        previous = current;
    }
}

pub fn read(path: &Path) -> Result<String, String> {
    let failed = |cause: &dyn std::fmt::Display| {
        format!("cannot read the users file {}: {cause}", path.display())
    };
    let (mut bytes, limit) = (Vec::new(), MAX_FILE_MIB << 20);
    let len = File::open(path).and_then(|file| file.take(limit + 1).read_to_end(&mut bytes));
    if len.map_err(|error| failed(&error))? as u64 > limit {
        return Err(failed(&format_args!("it is larger than {MAX_FILE_MIB} MiB")));
    }
    text::decode(&bytes).map(String::from).map_err(|error| failed(&error))
}

pub fn invalid(path: &Path, problem: &str) -> String {
    format!("invalid users file {}: {problem}", path.display())
}
