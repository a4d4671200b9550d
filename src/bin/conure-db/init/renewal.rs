//! `conure-db init --renew`: replaces the certificates in settings files.
//!
//! A new CA takes two renewals. The first only adds it to the trusted ones, so that no node meets a certificate that it rejects.

use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};

use conure_base::config::read_tls_section;
use conure_storage::storage::disk::replace_path;
use conuredb::os::profile::{ADMIN_NAME, Profile};
use x509_parser::pem::Pem;

use super::machine::MachineFile;
use super::settings_text::SettingsText;
use super::{InitError, lock, read_text};
use crate::cert::{self, io_error};

/// A file of this cluster, with its present certificate.
struct CertifiedFile {
    file: MachineFile,
    certificate: String,
    key: String,
    trusts_current_ca: bool,
}

pub fn renew(dir: &Path, named: &[PathBuf], profile: &Profile) -> Result<String, InitError> {
    let _lock = lock(dir, profile)?;
    let mut paths = named.to_vec();
    if paths.is_empty() {
        let entries = fs::read_dir(dir).map_err(io_error("list", dir))?.flatten();
        paths.extend(
            entries
                .map(|entry| entry.path())
                .filter(|path| path.extension() == Some("yml".as_ref())),
        );
        paths.sort();
    }
    let (mut files, mut message) = (Vec::new(), String::new());
    for path in paths {
        let certified = read(path, profile)?;
        if cert::is_revoked(&profile.dir, &certified.file.config.node_id)? {
            message += &format!(
                "Skipped {}, whose certificate is revoked; `--add HOST --force` issues another\n",
                certified.file.path.display()
            );
        } else {
            files.push(certified);
        }
    }
    if files.is_empty() && message.is_empty() {
        return Err(InitError::NothingToRenew(dir.to_owned()));
    }
    let introduces_ca = files.iter().any(|it| !it.trusts_current_ca);
    for CertifiedFile { mut file, certificate, key, .. } in files {
        let path = file.path.display().to_string();
        if introduces_ca {
            file.set_tls(certificate, key, profile)?;
            message += &format!("Added the new CA to {path}\n");
        } else {
            message += &format!("Renewed {path}, valid until {}\n", file.certify(profile)?);
        }
        replace(&file)?;
    }
    if introduces_ca {
        return Ok(message
            + "Copy each file to its machine, and ca.crt to all clients. Then run --renew again, for certificates of the new CA.");
    }
    cert::issue_for_user(&profile.dir, ADMIN_NAME)?;
    Ok(message
        + "Renewed the certificate of root. Copy each file to its machine; a running node uses the new certificate within seconds.")
}

fn read(path: PathBuf, profile: &Profile) -> Result<CertifiedFile, InitError> {
    let file = MachineFile::new(SettingsText::new(&read_text(&path)?), path)?;
    let [ca, certificate, key, _] =
        read_tls_section(&file.path.to_string_lossy(), file.text.as_str())?;
    let certificates_in = |text: &str| {
        Vec::from_iter(Pem::iter_from_buffer(text.as_bytes()).flatten().map(|pem| pem.contents))
    };
    let (trusted, own) = (certificates_in(&ca), certificates_in(&read_text(&profile.ca())?));
    if !own.iter().any(|it| trusted.contains(it)) {
        let problem = format!(
            "it belongs to another cluster than {}; name its cluster with --dir, or move it away",
            profile.dir.display()
        );
        return Err(InitError::Unusable { path: file.path, problem });
    }
    // The current CA is the first.
    Ok(CertifiedFile { file, certificate, key, trusts_current_ca: trusted.contains(&own[0]) })
}

/// Writes a file with its previous owner and group, since a service may read it as another user.
fn replace(file: &MachineFile) -> Result<(), InitError> {
    let path = fs::canonicalize(&file.path).map_err(io_error("read", &file.path))?;
    let previous = fs::metadata(&path).map_err(io_error("read", &path))?;
    let replaced = replace_path(&path, file.text.as_str().as_bytes(), previous.mode() & 0o660)
        .and_then(|()| chown(&path, Some(previous.uid()), Some(previous.gid())));
    Ok(replaced.map_err(io_error("write", &path))?)
}
