//! The protections that a node's settings give its store.
//!
//! They are not part of the replicated state, so a forgotten variable would remove one silently. A node therefore refuses to
//! start without one that it had before, and a store admits no member that lacks one of those that guard the data. The setting
//! `drop_protections` is the explicit way to give one up.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The header in which a KVS node sends its [`Protections`] with each replication request. Earlier releases ignore it.
pub const HEADER: &str = "x-conure-protections";

/// A protection, under the name that `drop_protections` and the marker file use. Release 0.8 wrote the names of settings there.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    strum::Display,
    strum::EnumString,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum ProtectionKind {
    /// Clients need credentials, even if the store itself has no users.
    #[strum(to_string = "login", serialize = "admin_token_file", serialize = "users_file")]
    Login,
    ClientCertAuth,
    ClusterSecret,
    #[strum(to_string = "tls", serialize = "tls_dir")]
    Tls,
    Encryption,
}

impl ProtectionKind {
    /// Returns the settings that provide it, for messages.
    fn settings(self) -> &'static str {
        match self {
            ProtectionKind::Login => "admin_token_file or users_file",
            ProtectionKind::ClientCertAuth => "client_cert_auth (in etcd mode, --trusted-ca-file)",
            ProtectionKind::ClusterSecret => "cluster_secret",
            ProtectionKind::Tls => "tls_dir",
            ProtectionKind::Encryption => "an encryption key",
        }
    }
}

/// The protections of one node. They travel between nodes as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Protections {
    /// Those that its settings provide.
    pub present: BTreeSet<ProtectionKind>,
    /// Those that its operator has given up.
    pub dropped: BTreeSet<ProtectionKind>,
}

impl Protections {
    /// Checks that a node with these protections may start on a directory that has had `earlier` ones. Users in the store take
    /// the place of [`ProtectionKind::Login`].
    ///
    /// # Errors
    ///
    /// Returns the cause and the remedy.
    pub fn check_restart(
        &self,
        earlier: &BTreeSet<ProtectionKind>,
        has_users: bool,
    ) -> Result<(), String> {
        // Encrypted files cannot be opened without their key, and their decryption has an explicit step of its own.
        let expected = earlier.iter().copied().filter(|kind| *kind != ProtectionKind::Encryption);
        self.missing(expected, has_users).map_or(Ok(()), |Missing { settings, names }| {
            Err(format!(
                "this node has run with {settings}, which is missing now, so its store would lose that protection; restore the \
                 setting, or give the protection up by starting once with CONURE_DROP_PROTECTIONS={names}"
            ))
        })
    }

    /// Returns those that every member must share with this node. The others are checked whenever two nodes connect.
    pub fn shared(&self) -> impl Iterator<Item = ProtectionKind> {
        use ProtectionKind::{ClientCertAuth, Encryption, Login};
        self.present
            .difference(&self.dropped)
            .copied()
            .filter(|kind| matches!(kind, Login | ClientCertAuth | Encryption))
    }

    /// Checks that the node `name`, which has the protections `other`, may receive the data of this node.
    ///
    /// # Errors
    ///
    /// Returns the cause and the remedy.
    pub fn check_new_member(
        &self,
        name: &str,
        other: &Protections,
        has_users: bool,
    ) -> Result<(), String> {
        other.missing(self.shared(), has_users).map_or(Ok(()), |Missing { settings, names }| {
            Err(format!(
                "{name} lacks {settings}, with which the store protects its data; give it that setting, or start it with \
                 CONURE_DROP_PROTECTIONS={names} if it should hold the data without"
            ))
        })
    }

    fn missing(
        &self,
        expected: impl Iterator<Item = ProtectionKind>,
        has_users: bool,
    ) -> Option<Missing> {
        let is_covered = |kind: &ProtectionKind| {
            self.present.contains(kind)
                || self.dropped.contains(kind)
                || *kind == ProtectionKind::Login && has_users
        };
        let (settings, names): (Vec<_>, Vec<_>) = expected
            .filter(|kind| !is_covered(kind))
            .map(|kind| (kind.settings(), kind.to_string()))
            .unzip();
        (!names.is_empty())
            .then(|| Missing { settings: settings.join(" and "), names: names.join(",") })
    }
}

/// Protections that a node lacks, as a message names them.
struct Missing {
    settings: String,
    names: String,
}

#[cfg(test)]
mod tests {
    use super::ProtectionKind::*;
    use super::*;

    fn protections(present: &[ProtectionKind], dropped: &[ProtectionKind]) -> Protections {
        Protections {
            present: present.iter().copied().collect(),
            dropped: dropped.iter().copied().collect(),
        }
    }

    #[test]
    fn restart_needs_each_earlier_protection_unless_it_is_dropped() {
        let earlier = BTreeSet::from([Login, Tls, Encryption]);
        let error = protections(&[], &[]).check_restart(&earlier, false).unwrap_err();
        assert!(error.ends_with("CONURE_DROP_PROTECTIONS=login,tls"), "{error}");
        assert_eq!(protections(&[Login], &[Tls]).check_restart(&earlier, false), Ok(()));
        assert_eq!(protections(&[Tls], &[]).check_restart(&earlier, true), Ok(()));
    }

    #[test]
    fn new_member_needs_the_protections_that_guard_the_data() {
        let store = protections(
            &[Login, ClientCertAuth, ClusterSecret, Tls, Encryption],
            &[ClientCertAuth],
        );
        let error = store.check_new_member("n4", &protections(&[], &[]), false).unwrap_err();
        assert!(error.contains("CONURE_DROP_PROTECTIONS=login,encryption "), "{error}");
        assert_eq!(store.check_new_member("n4", &protections(&[Encryption], &[]), true), Ok(()));
        assert_eq!(
            store.check_new_member("n4", &protections(&[Login], &[Encryption]), false),
            Ok(())
        );
    }

    #[test]
    fn names_of_release_0_8_are_understood() {
        let names =
            "users_file admin_token_file client_cert_auth cluster_secret tls_dir".split(' ');
        let kinds = Vec::from_iter(names.map(|name| name.parse::<ProtectionKind>().unwrap()));
        assert_eq!(kinds, [Login, Login, ClientCertAuth, ClusterSecret, Tls]);
    }
}
