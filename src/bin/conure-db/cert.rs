//! `conure-db cert`: issues certificates for nodes and users from a private CA that is kept in a directory.
//!
//! ```text
//! certs/ca.crt  ca.key        the CA; ca.key never leaves this machine
//!      /ca.key.former         the keys of previous CAs, needed to revoke the certificates they signed
//!      /issued                serial numbers and names, so that all certificates of a name can be revoked
//!      /crl.pem               the certificate revocation lists
//!      /node1/                the `tls_dir` of node1: ca.crt, tls.crt, tls.key
//! ```
//!
//! Each machine gets its own subdirectory, so that the CA's key is not copied along by accident.

mod authority;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Subcommand;
use conure_storage::storage::disk::replace_path;
use conuredb::types::{ACCOUNT_NAME_RULE, is_account_name, is_node_name};
use rustls::pki_types::ServerName;

use self::authority::Authority;
pub use self::authority::{IssuedCertificate, Subject};

/// Generate TLS certificates for nodes and users
///
/// Create the CA first, then one certificate per node. Copy each node's directory to its machine and pass it as
/// `--tls-dir`.
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    command: CertCommand,
}

#[derive(Subcommand)]
enum CertCommand {
    /// Create the certificate authority (CA) that signs all other certificates
    Ca {
        #[command(flatten)]
        target: Target,
        /// Add a new CA for a rotation; the existing CA stays trusted
        #[arg(long)]
        add: bool,
    },
    /// Issue a certificate for a node
    Node {
        /// Name of the node (its node_id)
        name: String,
        /// Host names and IP addresses at which the node is reached; localhost is always included
        hosts: Vec<String>,
        /// Issue one certificate that any node at one of the hosts may use, such as the pods of a StatefulSet
        #[arg(long)]
        shared: bool,
        #[command(flatten)]
        target: Target,
    },
    /// Issue a client certificate with which a user authenticates
    User {
        /// Name of the user
        name: String,
        #[command(flatten)]
        target: Target,
    },
    /// Revoke all certificates of a node or user, by writing a revocation list (crl.pem) for the nodes
    Revoke {
        /// Name of the node or user
        name: String,
        /// Directory of the CA
        #[arg(long, value_name = "DIR", default_value = "certs")]
        dir: PathBuf,
    },
}

#[derive(clap::Args)]
struct Target {
    /// Directory of the CA
    #[arg(long, value_name = "DIR", default_value = "certs")]
    dir: PathBuf,
    /// Overwrite existing files
    #[arg(long)]
    force: bool,
}

/// The file with the keys of previous CAs, newest first.
const PREVIOUS_KEYS_FILE: &str = "ca.key.former";

/// An error of `conure-db cert`.
#[derive(Debug, thiserror::Error)]
pub enum CertError {
    #[error("cannot {action} {}: {source}", .path.display())]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    #[error("{} already exists; use --force to replace it", .0.display())]
    Exists(PathBuf),
    #[error(
        "a CA already exists in {}; use --add to add a second one, or --force to replace it and invalidate \
         all certificates that it signed", .0.display()
    )]
    AuthorityExists(PathBuf),
    #[error("no CA found in {}; create one with `conure-db cert ca --dir {}`", .0.display(), .0.display())]
    NoAuthority(PathBuf),
    #[error(
        "the CA in {} expired on {date}, so its certificates would be rejected; create a new one with \
         `conure-db cert ca --add`, and reissue all certificates", .path.display()
    )]
    AuthorityExpired { path: PathBuf, date: String },
    #[error("invalid node name {0:?}: expected 1 to 64 characters from A-Z a-z 0-9 . _ -")]
    InvalidName(String),
    #[error("invalid user name {0:?}: expected {ACCOUNT_NAME_RULE}")]
    InvalidUserName(String),
    #[error(
        "invalid host {0:?}: expected a host name or IP address without a port, such as node1.example or 10.0.0.1"
    )]
    InvalidHost(String),
    #[error(
        "the wildcard {0} would match no host: it needs at least two labels after `*.`, such as {0}.default.svc; or list \
         each host"
    )]
    ShortWildcard(String),
    #[error("no certificate was issued for {name} in {}", .dir.display())]
    NotIssued { name: String, dir: PathBuf },
    #[error("{}: {source}", .path.display())]
    Certificate { path: PathBuf, source: rcgen::Error },
}

pub fn run(args: &Args) -> ExitCode {
    let result = lock(&args.command).and_then(|_lock| match &args.command {
        CertCommand::Ca { target, add } => create_authority(target, *add),
        CertCommand::Node { name, hosts, shared: false, target } => {
            issue(target, name, Subject::Node, hosts)
        }
        CertCommand::Node { name, hosts, shared: true, target } => {
            issue(target, name, Subject::SharedByNodes, hosts)
        }
        CertCommand::User { name, target } => issue(target, name, Subject::User, &[]),
        CertCommand::Revoke { name, dir } => revoke(dir, name),
    });
    match result {
        Ok(message) => crate::offline::print_result(&message),
        Err(error) => {
            eprintln!("conure-db: {error}");
            ExitCode::from(2)
        }
    }
}

/// Waits until no other command changes the directory. Two at once could leave the key of one with the certificate of the other.
fn lock(command: &CertCommand) -> Result<Option<fs::File>, CertError> {
    let dir = match command {
        CertCommand::Ca { target, .. } => {
            fs::create_dir_all(&target.dir).map_err(io_error("create", &target.dir))?;
            &target.dir
        }
        CertCommand::Node { target, .. } | CertCommand::User { target, .. } => &target.dir,
        CertCommand::Revoke { dir, .. } => dir,
    };
    // The command itself explains a missing directory, and some network shares have no locks.
    Ok(fs::File::open(dir).ok().filter(|directory| directory.lock().is_ok()))
}

/// Creates a CA in `dir`, and a subdirectory with a certificate for each of these local nodes.
pub fn create_all(dir: &Path, nodes: &[&str]) -> Result<(), CertError> {
    let target = Target { dir: dir.to_owned(), force: false };
    create_authority(&target, false)?;
    nodes.iter().try_for_each(|name| issue(&target, name, Subject::Node, &[]).map(drop))
}

/// Issues a client certificate into the user's subdirectory, in place of any that is there.
pub fn issue_for_user(dir: &Path, name: &str) -> Result<(), CertError> {
    issue(&Target { dir: dir.to_owned(), force: true }, name, Subject::User, &[]).map(drop)
}

fn create_authority(target: &Target, add: bool) -> Result<String, CertError> {
    let (dir, crt, key) = (&target.dir, target.dir.join("ca.crt"), target.dir.join("ca.key"));
    if key.exists() && !target.force && !add {
        return Err(CertError::AuthorityExists(dir.clone()));
    }
    let (authority_cert, expiry_date) = Authority::create()?;
    let mut trusted = authority_cert.certificate;
    if add && crt.exists() {
        // Keep the previous keys, so that the certificates they signed can still be revoked.
        write(&dir.join(PREVIOUS_KEYS_FILE), &authority::keys(dir)?, ReadableBy::Owner)?;
        trusted.push_str(&read(&crt)?);
    }
    fs::create_dir_all(dir).map_err(io_error("create", dir))?;
    write(&key, &authority_cert.key, ReadableBy::Owner)?;
    write(&crt, &trusted, ReadableBy::All)?;
    Ok(match add {
        true => format!(
            "{} now contains the new CA and the previous one. Copy it into the tls_dir of every node and to \
             all clients, then reissue the certificates with `conure-db cert node NAME HOST … --force`. For the files of `conure-db init`, run it with --renew",
            crt.display()
        ),
        false => format!(
            "Created the CA {}, valid until {expiry_date}. Keep {} secret. Next: `conure-db cert node NAME HOST … --dir {}`",
            crt.display(),
            key.display(),
            dir.display()
        ),
    })
}

fn issue(
    target: &Target,
    name: &str,
    subject: Subject,
    hosts: &[String],
) -> Result<String, CertError> {
    check_names(name, subject, hosts)?;
    let (dir, cert_dir) =
        (&target.dir, target.dir.join(name.replace('%', "%25").replace('/', "%2F")));
    let crt = cert_dir.join("tls.crt");
    if crt.exists() && !target.force {
        return Err(CertError::Exists(crt));
    }
    let IssuedCertificate { certificate, key, expiry_date, .. } = sign(dir, name, subject, hosts)?;
    fs::create_dir_all(&cert_dir).map_err(io_error("create", &cert_dir))?;
    write(&cert_dir.join("ca.crt"), &read(&dir.join("ca.crt"))?, ReadableBy::All)?;
    write(&cert_dir.join("tls.key"), &key, ReadableBy::Owner)?;
    write(&crt, &certificate, ReadableBy::All)?;
    Ok(match subject {
        Subject::Node => format!(
            "Created {} for node {name}, valid until {expiry_date}. Copy it to the machine of {name}, and start the \
             node with --tls-dir",
            cert_dir.display()
        ),
        Subject::SharedByNodes => format!(
            "Created {} for the nodes at {}, valid until {expiry_date}. Pass it to each of them as --tls-dir",
            cert_dir.display(),
            hosts.join(", ")
        ),
        Subject::User => {
            format!("Created {} for user {name}, valid until {expiry_date}", cert_dir.display())
        }
    })
}

/// Checks that a certificate can be issued for this name and these hosts.
pub fn check_names(name: &str, subject: Subject, hosts: &[String]) -> Result<(), CertError> {
    match subject {
        Subject::User if !is_account_name(name) => {
            return Err(CertError::InvalidUserName(name.to_owned()));
        }
        Subject::Node | Subject::SharedByNodes if !is_node_name(name) => {
            return Err(CertError::InvalidName(name.to_owned()));
        }
        _ => {}
    }
    let is_host = |host: &&String| {
        let host = host.trim_prefix("*.");
        ServerName::try_from(host).is_ok()
    };
    if let Some(host) = hosts.iter().find(|host| !is_host(host)) {
        return Err(CertError::InvalidHost(host.clone()));
    }
    let is_short = |host: &&String| {
        host.strip_prefix("*.").is_some_and(|domain| !domain.trim_end_matches('.').contains('.'))
    };
    if let Some(host) = hosts.iter().find(is_short) {
        return Err(CertError::ShortWildcard(host.clone()));
    }
    Ok(())
}

/// Signs a certificate with the CA in `dir`, and records it there so that it can be revoked.
pub fn sign(
    dir: &Path,
    name: &str,
    subject: Subject,
    hosts: &[String],
) -> Result<IssuedCertificate, CertError> {
    let authority = Authority::open(dir)?;
    let signed = authority.sign(name, subject, hosts)?;
    let issued = dir.join("issued");
    let list = format!("{}{} {name}\n", read_if_exists(&issued)?, signed.serial);
    write(&issued, &list, ReadableBy::All)?;
    if let Some(date) = authority.early_expiry_date() {
        eprintln!(
            "conure-db: warning: the CA expires on {date}, before this certificate, which clients may reject from \
             then on; rotate the CA in time with `conure-db cert ca --add`"
        );
    }
    Ok(signed)
}

/// Returns whether the newest certificate of a name has been revoked.
pub fn is_revoked(dir: &Path, name: &str) -> Result<bool, CertError> {
    let (issued, lists) =
        (read_if_exists(&dir.join("issued"))?, read_if_exists(&dir.join("crl.pem"))?);
    let newest = issued
        .lines()
        .filter_map(|line| line.split_once(' '))
        .rfind(|(_, issued_to)| *issued_to == name);
    Ok(newest.is_some_and(|(serial, _)| authority::is_listed(serial, &lists)))
}

fn revoke(dir: &Path, name: &str) -> Result<String, CertError> {
    let list = read_if_exists(&dir.join("issued"))?;
    let serial_of = |line: &str| {
        let (serial, issued_to) = line.split_once(' ')?;
        (issued_to == name).then(|| serial.to_owned())
    };
    let serials: Vec<String> = list.lines().filter_map(serial_of).collect();
    if serials.is_empty() {
        return Err(CertError::NotIssued { name: name.to_owned(), dir: dir.to_owned() });
    }
    let path = dir.join("crl.pem");
    let revoked = authority::revoke(dir, &serials, &read_if_exists(&path)?)?;
    write(&path, &revoked, ReadableBy::All)?;
    Ok(format!(
        "{} revokes {} of {name}. Copy it into the tls_dir of every node; nodes reload it within seconds. For the files of `conure-db init`, run it with --renew",
        path.display(),
        match serials.len() {
            1 => "the certificate".to_owned(),
            count => format!("{count} certificates"),
        }
    ))
}

pub fn io_error<'a>(action: &'static str, path: &'a Path) -> impl Fn(io::Error) -> CertError + 'a {
    move |source| CertError::Io { action, path: path.to_owned(), source }
}

fn read(path: &Path) -> Result<String, CertError> {
    fs::read_to_string(path).map_err(io_error("read", path))
}

/// Reads a file, or returns an empty string if it does not exist.
pub fn read_if_exists(path: &Path) -> Result<String, CertError> {
    if path.exists() { read(path) } else { Ok(String::new()) }
}

/// The read permissions of a file.
pub enum ReadableBy {
    Owner,
    All,
}

/// Replaces a file atomically, since a node may be reading it.
pub fn write(path: &Path, text: &str, readable_by: ReadableBy) -> Result<(), CertError> {
    let mode = match readable_by {
        ReadableBy::Owner => 0o600,
        ReadableBy::All => 0o644,
    };
    replace_path(path, text.as_bytes(), mode).map_err(io_error("write", path))
}
