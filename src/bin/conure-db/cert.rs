//! `conure-db cert`: certificates for nodes and users, by a CA of one's own in a directory.
//!
//! ```text
//! certs/ca.crt  ca.key        the CA; ca.key stays where it is made
//!      /ca.key.former         the keys of those before it, which revoke what they have signed
//!      /issued                which certificate was made for whom, so that all of a name are revoked
//!      /crl.pem               those that were
//!      /node1/                what node1 gets as its `tls_dir`: ca.crt, tls.crt, tls.key
//! ```
//!
//! Each machine has a directory of its own, so that nobody copies the key of the CA along with the rest.

mod authority;

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Subcommand;
use rustls::pki_types::ServerName;

use self::authority::{Authority, Made, Whose};

/// Make certificates, with which nodes encrypt what they say, and clients and nodes know whom they speak with
///
/// First the CA, then one certificate for each node, whose directory becomes `--tls-dir` on its machine.
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    what: What,
}

#[derive(Subcommand)]
enum What {
    /// Make the CA that signs all others
    Ca {
        #[command(flatten)]
        target: Target,
        /// Make a new CA beside the one that there is, which stays trusted
        #[arg(long)]
        add: bool,
    },
    /// Make the certificate of a node
    Node {
        /// Name of the node, its node_id
        name: String,
        /// Names and IP addresses at which others reach it; localhost is always among them
        hosts: Vec<String>,
        /// For several nodes, as pods of one template are: whoever is at one of the hosts may use it
        #[arg(long)]
        shared: bool,
        #[command(flatten)]
        target: Target,
    },
    /// Make the certificate by which a user signs in
    User {
        /// Name of the user
        name: String,
        #[command(flatten)]
        target: Target,
    },
    /// Revoke all certificates of a name, by a list for the nodes
    Revoke {
        /// Node or user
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
    /// Replace what is there
    #[arg(long)]
    force: bool,
}

/// The keys of CAs that were replaced, the newest first.
const FORMER_KEYS: &str = "ca.key.former";

/// Why a certificate was not made.
#[derive(Debug, thiserror::Error)]
pub enum CertError {
    #[error("cannot {doing} {}: {source}", .path.display())]
    Io { doing: &'static str, path: PathBuf, source: io::Error },
    #[error("{} is there already; --force replaces it", .0.display())]
    Exists(PathBuf),
    #[error(
        "there is a CA in {}: --add makes another one beside it, and --force one in its place, with which no certificate of \
         before counts", .0.display()
    )]
    HasAuthority(PathBuf),
    #[error("there is no CA in {}: `conure-db cert ca --dir {}` makes one", .0.display(), .0.display())]
    NoAuthority(PathBuf),
    #[error("{0:?} is no name of a node or a user: 1 to 64 of A-Z a-z 0-9 . _ -")]
    Name(String),
    #[error(
        "{0:?} is no host: name it as others do, such as node1.example or 10.0.0.1, without a port"
    )]
    Host(String),
    #[error("no certificate was made for {name} in {}", .dir.display())]
    NotIssued { name: String, dir: PathBuf },
    #[error("{}: {source}", .path.display())]
    Certificate { path: PathBuf, source: rcgen::Error },
}

pub fn run(args: &Args) -> ExitCode {
    let done = match &args.what {
        What::Ca { target, add } => make_authority(target, *add),
        What::Node { name, hosts, shared: false, target } => make(target, name, Whose::Node, hosts),
        What::Node { name, hosts, shared: true, target } => make(target, name, Whose::Nodes, hosts),
        What::User { name, target } => make(target, name, Whose::User, &[]),
        What::Revoke { name, dir } => revoke(dir, name),
    };
    match done {
        Ok(said) => {
            println!("{said}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("conure-db: {error}");
            ExitCode::from(2)
        }
    }
}

/// Makes a CA in a directory, and below it one for each of these nodes of this machine.
pub fn make_all(dir: &Path, nodes: &[&str]) -> Result<(), CertError> {
    let target = Target { dir: dir.to_owned(), force: false };
    make_authority(&target, false)?;
    nodes.iter().try_for_each(|name| make(&target, name, Whose::Node, &[]).map(drop))
}

fn make_authority(target: &Target, add: bool) -> Result<String, CertError> {
    let (dir, crt, key) = (&target.dir, target.dir.join("ca.crt"), target.dir.join("ca.key"));
    if key.exists() && !target.force && !add {
        return Err(CertError::HasAuthority(dir.clone()));
    }
    let (made, until) = Authority::make()?;
    let mut trusted = made.certificate;
    if add && crt.exists() {
        // By the former keys their certificates can still be revoked.
        write(&dir.join(FORMER_KEYS), &authority::keys(dir)?, Access::Owner)?;
        trusted.push_str(&read(&crt)?);
    }
    fs::create_dir_all(dir).map_err(io_at("make", dir))?;
    write(&key, &made.key, Access::Owner)?;
    write(&crt, &trusted, Access::All)?;
    Ok(match add {
        true => format!(
            "{} has the new CA and the former one. Put it into the tls_dir of every node, and give it to clients; then make new \
             certificates with `conure-db cert node NAME HOST … --force`",
            crt.display()
        ),
        false => format!(
            "{} is the CA until {until}. Keep {} where nobody else reads it. Next: `conure-db cert node NAME HOST … --dir {}`",
            crt.display(),
            key.display(),
            dir.display()
        ),
    })
}

fn make(target: &Target, name: &str, whose: Whose, hosts: &[String]) -> Result<String, CertError> {
    if !conuredb::types::is_node_name(name) {
        return Err(CertError::Name(name.to_owned()));
    }
    let is_host = |host: &&String| {
        let host = host.strip_prefix("*.").unwrap_or(host);
        ServerName::try_from(host).is_ok()
    };
    if let Some(host) = hosts.iter().find(|host| !is_host(host)) {
        return Err(CertError::Host(host.clone()));
    }
    let (dir, home) = (&target.dir, target.dir.join(name));
    let crt = home.join("tls.crt");
    if crt.exists() && !target.force {
        return Err(CertError::Exists(crt));
    }
    let Made { certificate, key, until, serial } =
        Authority::open(dir)?.sign(name, whose, hosts)?;
    let issued = dir.join("issued");
    let mut list = read_if_there(&issued)?;
    list.push_str(&format!("{serial} {name}\n"));
    write(&issued, &list, Access::All)?;
    fs::create_dir_all(&home).map_err(io_at("make", &home))?;
    write(&home.join("ca.crt"), &read(&dir.join("ca.crt"))?, Access::All)?;
    write(&home.join("tls.key"), &key, Access::Owner)?;
    write(&crt, &certificate, Access::All)?;
    Ok(match whose {
        Whose::Node => format!(
            "{} is for {name} until {until}. Copy it to the machine of {name}, and start the node with --tls-dir",
            home.display()
        ),
        Whose::Nodes => format!(
            "{} is for the nodes at {} until {until}. Give it to each as its --tls-dir",
            home.display(),
            hosts.join(", ")
        ),
        Whose::User => format!("{} is for {name} until {until}", home.display()),
    })
}

fn revoke(dir: &Path, name: &str) -> Result<String, CertError> {
    let list = read_if_there(&dir.join("issued"))?;
    let serial_of = |line: &str| {
        let (serial, of) = line.split_once(' ')?;
        (of == name).then(|| serial.to_owned())
    };
    let serials: Vec<String> = list.lines().filter_map(serial_of).collect();
    if serials.is_empty() {
        return Err(CertError::NotIssued { name: name.to_owned(), dir: dir.to_owned() });
    }
    let path = dir.join("crl.pem");
    let revoked = authority::revoke(dir, &serials, &read_if_there(&path)?)?;
    write(&path, &revoked, Access::All)?;
    Ok(format!(
        "{} revokes {} of {name}. Put it into the tls_dir of every node, which reads it within seconds",
        path.display(),
        match serials.len() {
            1 => "the certificate".to_owned(),
            count => format!("{count} certificates"),
        }
    ))
}

fn io_at<'a>(doing: &'static str, path: &'a Path) -> impl Fn(io::Error) -> CertError + 'a {
    move |source| CertError::Io { doing, path: path.to_owned(), source }
}

fn read(path: &Path) -> Result<String, CertError> {
    fs::read_to_string(path).map_err(io_at("read", path))
}

/// The text of a file; none of one that was not made yet.
fn read_if_there(path: &Path) -> Result<String, CertError> {
    if path.exists() { read(path) } else { Ok(String::new()) }
}

/// Who may read a file.
enum Access {
    Owner,
    All,
}

/// Replaces a file as a whole: a node may be reading it.
fn write(path: &Path, text: &str, access: Access) -> Result<(), CertError> {
    let mode = match access {
        Access::Owner => 0o600,
        Access::All => 0o644,
    };
    let beside = path.with_added_extension("new");
    let written = (|| {
        if beside.exists() {
            fs::remove_file(&beside)?;
        }
        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&beside)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&beside, path)
    })();
    written.map_err(io_at("write", path))
}
