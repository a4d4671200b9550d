//! The locations of a certificate's files: fixed names in one directory, a node's settings file, or separate paths as in etcd's flags.

use std::path::{Path, PathBuf};

/// The files of one certificate, and the cipher suites that it is used with.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct TlsSource {
    pub certificate: PathBuf,
    pub key: PathBuf,
    /// Without a CA, only `certificate` itself is trusted.
    pub ca: Option<PathBuf>,
    pub crl: Option<PathBuf>,
    /// Whether every certificate of a peer is accepted, so that TLS only encrypts.
    pub trusts_anyone: bool,
    /// If not empty, the other side's certificate must have one of these common names.
    pub allowed_common_names: Vec<String>,
    /// If not empty, it must be valid for one of these hosts.
    pub allowed_hosts: Vec<String>,
    /// The allowed cipher suites, or all if empty. A protocol version without any is disabled.
    pub cipher_suites: Vec<rustls::CipherSuite>,
    /// The `tls_dir`, if the files are in one. Only then may the revocation list be missing.
    pub(super) dir: Option<PathBuf>,
    /// Whether all paths name the settings file, which has the texts in its section `tls`.
    pub(super) is_settings_file: bool,
}

impl TlsSource {
    /// Returns the files of a `tls_dir`, which have the names of a Kubernetes TLS secret.
    pub fn in_directory(dir: &Path) -> TlsSource {
        TlsSource {
            certificate: dir.join("tls.crt"),
            key: dir.join("tls.key"),
            ca: Some(dir.join("ca.crt")),
            crl: Some(dir.join("crl.pem")),
            dir: Some(dir.to_owned()),
            ..TlsSource::default()
        }
    }

    /// Returns the section `tls` of a node's settings file.
    pub fn in_settings_file(path: &Path) -> TlsSource {
        TlsSource {
            certificate: path.to_owned(),
            key: path.to_owned(),
            ca: Some(path.to_owned()),
            crl: Some(path.to_owned()),
            is_settings_file: true,
            ..TlsSource::default()
        }
    }

    /// Returns the path that messages name.
    pub(super) fn display(&self) -> std::path::Display<'_> {
        self.dir.as_ref().unwrap_or(&self.certificate).display()
    }
}
