//! The certificate authority: signs certificates and revocation lists.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use conuredb::env::Random;
use conuredb::os::OsRandom;
use conuredb::os::tls::NODE_URN;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, PublicKeyData, RevokedCertParams, SanType, SerialNumber,
    SignatureAlgorithm,
};
use rustls::pki_types::CertificateDer;
use x509_parser::pem::Pem;
use x509_parser::prelude::{CertificateRevocationList, FromDer};

use super::{CertError, PREVIOUS_KEYS_FILE, read, read_if_exists};

/// The algorithm of new keys. P-384 would double the CPU time of a handshake.
static KEY_ALGORITHM: &SignatureAlgorithm = &PKCS_ECDSA_P256_SHA256;

const DAY: Duration = Duration::from_hours(24);

/// Validity period of the CA and of a revocation list.
const CA_VALIDITY: Duration = Duration::from_hours(87648);

/// Validity period of other certificates: the maximum that Apple's systems accept.
const CERTIFICATE_VALIDITY: Duration = Duration::from_hours(19800);

/// Certificates are backdated by this much, to allow for clock skew.
const CLOCK_SKEW: Duration = Duration::from_hours(1);

/// The kind of subject of a certificate.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    Node,
    /// Any node at one of the certificate's hosts.
    SharedByNodes,
    User,
}

/// A certificate with its key, both as PEM.
pub struct IssuedCertificate {
    pub certificate: String,
    pub key: String,
    /// The expiry date.
    pub expiry_date: String,
    /// The serial number, in hexadecimal.
    pub serial: String,
}

/// A CA with its signing key.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    path: PathBuf,
    expires_at: SystemTime,
}

fn certificate_error(path: &Path) -> impl Fn(rcgen::Error) -> CertError + '_ {
    move |source| CertError::Certificate { path: path.to_owned(), source }
}

/// Returns the parameters for a certificate that is valid from now for `validity`, and its expiry date.
fn params(validity: Duration) -> (CertificateParams, String) {
    let now = SystemTime::now();
    let expires_at = now + validity;
    let mut params = CertificateParams::default();
    params.not_before = (now - CLOCK_SKEW).into();
    params.not_after = expires_at.into();
    params.use_authority_key_identifier_extension = true;
    (params, date_of(expires_at))
}

fn date_of(time: SystemTime) -> String {
    let rfc3339 = humantime::format_rfc3339_seconds(time).to_string();
    rfc3339.split('T').next().unwrap_or_default().to_owned()
}

impl Authority {
    /// Creates a new CA. Also returns its expiry date.
    pub fn create() -> Result<(IssuedCertificate, String), CertError> {
        let to_error = certificate_error(Path::new("ca.crt"));
        let (mut params, expiry_date) = params(CA_VALIDITY);
        // Give each CA a unique name, so that two can be trusted at the same time.
        let name = format!("ConureDB CA {:08x}", OsRandom.next_u64() as u32);
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate_for(KEY_ALGORITHM).map_err(&to_error)?;
        let certificate = params.self_signed(&key).map_err(&to_error)?;
        let issued = IssuedCertificate {
            certificate: certificate.pem(),
            key: key.serialize_pem(),
            expiry_date: expiry_date.clone(),
            serial: String::new(),
        };
        Ok((issued, expiry_date))
    }

    /// Opens the current CA in this directory.
    pub fn open(dir: &Path) -> Result<Authority, CertError> {
        // `load_all` returns the current CA first.
        load_all(dir)?.into_iter().next().ok_or_else(|| CertError::NoAuthority(dir.to_owned()))
    }

    /// Returns the expiry date of this CA if a certificate issued now would outlast it.
    pub fn early_expiry_date(&self) -> Option<String> {
        (self.expires_at < SystemTime::now() + CERTIFICATE_VALIDITY)
            .then(|| date_of(self.expires_at))
    }

    pub fn sign(
        &self,
        name: &str,
        subject: Subject,
        hosts: &[String],
    ) -> Result<IssuedCertificate, CertError> {
        if self.expires_at <= SystemTime::now() {
            let (path, date) = (self.path.clone(), date_of(self.expires_at));
            return Err(CertError::AuthorityExpired { path, date });
        }
        let to_error = certificate_error(&self.path);
        let serial = OsRandom.next_u128() >> 1;
        let (mut params, expiry_date) = params(CERTIFICATE_VALIDITY);
        params.distinguished_name.push(DnType::CommonName, name);
        params.serial_number = Some(SerialNumber::from_slice(&serial.to_be_bytes()));
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![match subject {
            Subject::Node | Subject::SharedByNodes => ExtendedKeyUsagePurpose::ServerAuth,
            Subject::User => ExtendedKeyUsagePurpose::ClientAuth,
        }];
        if subject != Subject::User {
            let text = |text: &str| text.try_into().map_err(&to_error);
            let loopback = [IpAddr::from(Ipv4Addr::LOCALHOST), IpAddr::from(Ipv6Addr::LOCALHOST)];
            let mut names = vec![SanType::DnsName(text("localhost")?)];
            if subject == Subject::Node {
                names.push(SanType::URI(text(&format!("{NODE_URN}{name}"))?));
            }
            names.extend(loopback.map(SanType::IpAddress));
            for host in hosts {
                let name = match host.parse() {
                    Ok(ip) => SanType::IpAddress(ip),
                    Err(_) => SanType::DnsName(text(host)?),
                };
                if !names.contains(&name) {
                    names.push(name);
                }
            }
            params.subject_alt_names = names;
        }
        let key = KeyPair::generate_for(KEY_ALGORITHM).map_err(&to_error)?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(&to_error)?;
        let serial = format!("{serial:032x}");
        Ok(IssuedCertificate {
            certificate: certificate.pem(),
            key: key.serialize_pem(),
            expiry_date,
            serial,
        })
    }

    /// Signs a revocation list with these serial numbers.
    fn sign_revocation_list(&self, serials: &[Vec<u8>]) -> Result<String, CertError> {
        let now = SystemTime::now();
        let revoked = |serial: &Vec<u8>| RevokedCertParams {
            serial_number: SerialNumber::from_slice(serial),
            revocation_time: now.into(),
            reason_code: None,
            invalidity_date: None,
        };
        let since_epoch = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let list = CertificateRevocationListParams {
            this_update: (now - DAY).into(),
            next_update: (now + CA_VALIDITY).into(),
            crl_number: SerialNumber::from(since_epoch.as_secs()),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let signed = list.signed_by(&self.issuer).map_err(certificate_error(&self.path))?;
        signed.pem().map_err(certificate_error(&self.path))
    }
}

/// Returns the CA keys in a directory, that of the current CA first.
pub fn keys(dir: &Path) -> Result<String, CertError> {
    Ok(read(&dir.join("ca.key"))? + &read_if_exists(&dir.join(PREVIOUS_KEYS_FILE))?)
}

/// Returns all CAs in a directory whose keys are available, the current one first.
fn load_all(dir: &Path) -> Result<Vec<Authority>, CertError> {
    let path = dir.join("ca.crt");
    if !path.exists() || !dir.join("ca.key").exists() {
        return Err(CertError::NoAuthority(dir.to_owned()));
    }
    let keys = keys(dir)?;
    let certificates = read(&path)?;
    let mut authorities = Vec::new();
    for certificate in Pem::iter_from_buffer(certificates.as_bytes()).flatten() {
        let Ok(parsed) = certificate.parse_x509() else { continue };
        for key in Pem::iter_from_buffer(keys.as_bytes()).flatten() {
            let key = KeyPair::try_from(key.contents).map_err(certificate_error(&path))?;
            if key.subject_public_key_info() == parsed.public_key().raw {
                let certificate = CertificateDer::from(certificate.contents.clone());
                let issuer = Issuer::from_ca_cert_der(&certificate, key)
                    .map_err(certificate_error(&path))?;
                let seconds = u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or(0);
                let expires_at = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
                authorities.push(Authority { issuer, path: path.clone(), expires_at });
            }
        }
    }
    Ok(authorities)
}

/// Returns revocation lists that contain `serials` and all serial numbers in `existing_lists`. Every CA signs its own
/// list, since a list applies only to certificates of the CA that signed it.
pub fn revoke(dir: &Path, serials: &[String], existing_lists: &str) -> Result<String, CertError> {
    let number = |text: &String| u128::from_str_radix(text, 16).ok();
    let mut revoked: Vec<Vec<u8>> =
        serials.iter().filter_map(number).map(|it| it.to_be_bytes().to_vec()).collect();
    for list in Pem::iter_from_buffer(existing_lists.as_bytes()).flatten() {
        for serial in revoked_in(&list.contents) {
            if !revoked.contains(&serial) {
                revoked.push(serial);
            }
        }
    }
    load_all(dir)?.iter().map(|authority| authority.sign_revocation_list(&revoked)).collect()
}

/// Returns whether one of these revocation lists has a serial number.
pub fn is_listed(serial: &str, lists: &str) -> bool {
    let Ok(serial) = u128::from_str_radix(serial, 16) else { return false };
    let mut lists = Pem::iter_from_buffer(lists.as_bytes()).flatten();
    lists.any(|list| revoked_in(&list.contents).contains(&serial.to_be_bytes().to_vec()))
}

/// Returns the serial numbers in a revocation list.
fn revoked_in(list: &[u8]) -> Vec<Vec<u8>> {
    let Ok((_, list)) = CertificateRevocationList::from_der(list) else { return Vec::new() };
    // Normalize to the 16 bytes used here, whatever leading zeros the encoding dropped or added.
    let padded = |serial: &[u8]| {
        let digits = serial.iter().skip_while(|byte| **byte == 0).copied().collect::<Vec<u8>>();
        [vec![0; 16_usize.saturating_sub(digits.len())], digits].concat()
    };
    list.iter_revoked_certificates().map(|it| padded(it.raw_serial())).collect()
}
