//! Verification of certificate chains.
//!
//! A node that connects to another is verified in the same way as the node that accepts the connection: it must present
//! a server certificate for the host that it advertises. A user's certificate therefore never passes as a node's, even
//! if the same CA signed both. This also lets nodes use public CAs, which issue no client certificates.

use std::time::Duration;

use rustls::CertificateError;
use rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, ServerName, TrustAnchor, UnixTime,
};
use webpki::{
    CertRevocationList, EndEntityCert, Error, KeyUsage, OwnedCertRevocationList,
    RequiredEkuNotFoundContext, RevocationCheckDepth, RevocationOptionsBuilder,
    UnknownStatusPolicy, anchor_from_trusted_cert,
};
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;
use x509_parser::time::ASN1Time;

use super::{TlsSource, provider};

/// The prefix of the URI that names a node in a certificate.
pub const NODE_URN: &str = "urn:conuredb:node:";

/// The role in which a certificate is presented.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CertRole {
    /// A node, whether it connects or accepts.
    Node,
    /// A client of a node.
    Client,
}

impl CertRole {
    fn key_usage(self) -> KeyUsage {
        match self {
            CertRole::Node => KeyUsage::server_auth(),
            CertRole::Client => KeyUsage::client_auth(),
        }
    }
}

/// The reason why a certificate is rejected. The text continues "the certificate …".
#[derive(Clone, Debug, PartialEq, derive_more::Display)]
#[display("{reason}")]
pub struct Refusal {
    reason: String,
    /// Selects the TLS alert.
    pub(super) cause: CertificateError,
}

impl Eq for Refusal {}

impl Refusal {
    pub(super) fn new(cause: CertificateError) -> Refusal {
        let reason = match cause {
            CertificateError::Expired => "has expired, or one of its issuers has",
            CertificateError::NotValidYet => "is not valid yet; check the system clock",
            CertificateError::NotValidForName => "is for another host",
            CertificateError::Revoked => "was revoked",
            CertificateError::InvalidPurpose => {
                "is not valid for this purpose (extended key usage)"
            }
            CertificateError::UnknownIssuer => {
                "is not signed by any CA in ca.crt (or the trusted CA file), or an intermediate certificate is missing"
            }
            CertificateError::BadSignature => {
                "has an invalid signature, or uses an unsupported algorithm: supported are RSA with 2048 to 8192 bits, \
                 Ed25519, and ECDSA P-256 or P-384 with SHA-256 or SHA-384"
            }
            _ => "cannot be used",
        };
        Refusal { reason: reason.to_owned(), cause }
    }

    fn malformed(reason: impl Into<String>) -> Refusal {
        Refusal { reason: reason.into(), cause: CertificateError::BadEncoding }
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Refusal {
        Refusal::new(match error {
            Error::CertExpired { .. } => CertificateError::Expired,
            Error::CertNotValidYet { .. } => CertificateError::NotValidYet,
            Error::CertNotValidForName(_) => CertificateError::NotValidForName,
            Error::CertRevoked => CertificateError::Revoked,
            Error::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurpose,
            Error::UnknownIssuer => CertificateError::UnknownIssuer,
            Error::InvalidSignatureForPublicKey
            | Error::UnsupportedSignatureAlgorithmContext(_)
            | Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
                CertificateError::BadSignature
            }
            Error::CaUsedAsEndEntity => {
                return Refusal::malformed(
                    "is a CA certificate; use a certificate signed by the CA instead",
                );
            }
            Error::UnsupportedCertVersion => {
                return Refusal::malformed(
                    "is not X.509 version 3: sign it again with an extension, such as extendedKeyUsage in the -extfile \
                     of `openssl x509 -req`",
                );
            }
            other => return Refusal::malformed(format!("cannot be used: {other:?}")),
        })
    }
}

/// The trust anchors and revocation lists.
pub(crate) struct Trust {
    anchors: Vec<TrustAnchor<'static>>,
    /// Certificates that need no chain, even if they are those of a CA.
    pinned: Vec<CertificateDer<'static>>,
    revocation_lists: Vec<CertRevocationList<'static>>,
}

impl Trust {
    /// Creates a trust store with `signers` as its anchors.
    pub(crate) fn with_anchors(signers: &[CertificateDer<'_>]) -> Result<Trust, Refusal> {
        let anchor = |it| anchor_from_trusted_cert(it).map(|anchor| anchor.to_owned());
        let anchors = signers.iter().map(anchor).collect::<Result<_, _>>()?;
        Ok(Trust { anchors, pinned: Vec::new(), revocation_lists: Vec::new() })
    }

    /// Trusts these exact certificates, as Go does with those in a CA file.
    pub(crate) fn with_pinned(self, pinned: Vec<CertificateDer<'static>>) -> Trust {
        Trust { pinned, ..self }
    }

    /// Sets the revocation lists.
    pub(crate) fn with_revocation_lists(
        self,
        lists: &[CertificateRevocationListDer<'_>],
    ) -> Result<Trust, Refusal> {
        let list = |it: &CertificateRevocationListDer<'_>| {
            OwnedCertRevocationList::from_der(it).map(CertRevocationList::from).map_err(|error| Refusal::malformed(format!("cannot be used: {error:?}; it must be a version 2 list, for which `openssl ca` needs crlnumber")))
        };
        let revocation_lists = lists.iter().map(list).collect::<Result<_, _>>()?;
        Ok(Trust { revocation_lists, ..self })
    }

    /// Checks that a chain, leaf first, leads to a trust anchor and is valid for `role`.
    pub(crate) fn check(
        &self,
        chain: &[CertificateDer<'_>],
        role: CertRole,
    ) -> Result<(), Refusal> {
        let (leaf, intermediates) = chain.split_first().ok_or_else(missing)?;
        Ok(self.verify(leaf, intermediates, role, UnixTime::now())?)
    }

    /// Returns whether a chain is trusted, ignoring expiry. An expired chain is verified as of its last valid moment,
    /// against the current revocation lists.
    pub(crate) fn trusts_despite_expiry(
        &self,
        chain: &[CertificateDer<'_>],
        role: CertRole,
    ) -> bool {
        let Some((leaf, intermediates)) = chain.split_first() else { return false };
        let mut at = UnixTime::now();
        loop {
            match self.verify(leaf, intermediates, role, at) {
                Err(Error::CertExpired { not_after, .. }) if not_after < at => at = not_after,
                verified => return verified.is_ok(),
            }
        }
    }

    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        role: CertRole,
        at: UnixTime,
    ) -> Result<(), Error> {
        if self.pinned.contains(leaf) {
            return self.verify_pinned(leaf, role, at);
        }
        let usage = role.key_usage();
        let lists: Vec<&CertRevocationList<'_>> = self.revocation_lists.iter().collect();
        let revocation = RevocationOptionsBuilder::new(&lists).ok().map(|options| {
            // A list covers one CA, so certificates of other CAs have an unknown status.
            let options = options.with_status_policy(UnknownStatusPolicy::Allow);
            options.with_depth(RevocationCheckDepth::Chain).build()
        });
        let algorithms = provider().signature_verification_algorithms;
        let certificate = EndEntityCert::try_from(leaf)?;
        let (anchors, algorithms) = (&self.anchors, algorithms.all);
        certificate
            .verify_for_usage(algorithms, anchors, intermediates, at, usage, revocation, None)
            .map(drop)
    }

    /// Checks the validity period, purpose and revocation of a pinned certificate.
    fn verify_pinned(
        &self,
        leaf: &CertificateDer<'_>,
        role: CertRole,
        time: UnixTime,
    ) -> Result<(), Error> {
        let (_, leaf) = parse_x509_certificate(leaf).map_err(|_| Error::BadDer)?;
        let unix = |it: ASN1Time| {
            UnixTime::since_unix_epoch(Duration::from_secs(it.timestamp().max(0) as u64))
        };
        let (not_before, not_after) =
            (unix(leaf.validity().not_before), unix(leaf.validity().not_after));
        if time < not_before {
            return Err(Error::CertNotValidYet { time, not_before });
        }
        if time > not_after {
            return Err(Error::CertExpired { time, not_after });
        }
        for list in self
            .revocation_lists
            .iter()
            .filter(|list| leaf.issuer().as_raw().ends_with(list.issuer()))
        {
            if list.find_serial(leaf.raw_serial())?.is_some() {
                return Err(Error::CertRevoked);
            }
        }
        let Some(usage) = leaf.extended_key_usage().map_err(|_| Error::BadDer)? else {
            return Ok(());
        };
        let has_purpose = match role {
            CertRole::Node => usage.value.server_auth,
            CertRole::Client => usage.value.client_auth,
        };
        if has_purpose || usage.value.any {
            return Ok(());
        }
        Err(Error::RequiredEkuNotFoundContext(RequiredEkuNotFoundContext {
            required: role.key_usage(),
            present: Vec::new(),
        }))
    }

    /// Checks that the leaf certificate has one of the names that `source` allows.
    pub(crate) fn check_allowed(
        &self,
        chain: &[CertificateDer<'_>],
        source: &TlsSource,
    ) -> Result<(), Refusal> {
        let (names, hosts) = (&source.allowed_common_names, &source.allowed_hosts);
        let reason = if !names.is_empty()
            && !chain.first().and_then(only_common_name).is_some_and(|it| names.contains(&it))
        {
            format!("has none of the allowed common names ({})", names.join(", "))
        } else if !hosts.is_empty()
            && !hosts.iter().any(|host| self.check_host(chain, host).is_ok())
        {
            format!("is for none of the allowed hosts ({})", hosts.join(", "))
        } else {
            return Ok(());
        };
        Err(Refusal { reason, cause: CertificateError::NotValidForName })
    }

    /// Checks that the leaf certificate is valid for `host`.
    pub(crate) fn check_host(
        &self,
        chain: &[CertificateDer<'_>],
        host: &str,
    ) -> Result<(), Refusal> {
        let leaf = chain.first().ok_or_else(missing)?;
        let name = ServerName::try_from(host);
        let name = name.map_err(|_| {
            Refusal::malformed(format!("cannot be checked against the invalid host name {host:?}"))
        })?;
        Ok(EndEntityCert::try_from(leaf)?.verify_is_valid_for_subject_name(&name)?)
    }
}

fn missing() -> Refusal {
    Refusal::malformed("is missing")
}

/// Returns whether a certificate's extended key usage excludes client authentication. Node certificates may be of this
/// kind.
pub(crate) fn is_server_only(certificate: &CertificateDer<'_>) -> bool {
    let Ok((_, certificate)) = parse_x509_certificate(certificate) else { return false };
    certificate
        .extended_key_usage()
        .is_ok_and(|usage| usage.is_some_and(|it| !it.value.client_auth))
}

/// Returns the common name of a certificate's issuer, for messages.
pub(crate) fn issuer_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, certificate) = parse_x509_certificate(certificate).ok()?;
    let name = certificate.issuer().iter_common_name().next()?;
    name.as_str().ok().map(str::to_owned)
}

/// Returns the common name of a certificate's subject, for messages.
pub(crate) fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, certificate) = parse_x509_certificate(certificate).ok()?;
    let name = certificate.subject().iter_common_name().next()?;
    name.as_str().ok().map(str::to_owned)
}

/// Returns the common name of a certificate's subject, unless it has several.
fn only_common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;
    common_name(certificate).filter(|_| parsed.subject().iter_common_name().count() == 1)
}

/// Returns the node names in a certificate. A certificate without any is valid for every node at its host.
pub(crate) fn node_names(certificate: &CertificateDer<'_>) -> Vec<String> {
    let Ok((_, certificate)) = parse_x509_certificate(certificate) else { return Vec::new() };
    let Ok(Some(names)) = certificate.subject_alternative_name() else { return Vec::new() };
    let node = |name: &GeneralName<'_>| match name {
        GeneralName::URI(uri) => uri.strip_prefix(NODE_URN).map(str::to_owned),
        _ => None,
    };
    names.value.general_names.iter().filter_map(node).collect()
}
