//! The results that a run accepts only because the manual allows them. The summary counts each.

/// An accepted result: its name in the summary, and the section of the manual that allows it.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Exemption {
    pub name: &'static str,
    pub manual: &'static str,
}

macro_rules! exemptions {
    ($($(#[$doc:meta])* $constant:ident = $name:literal, $manual:literal;)*) => {
        $($(#[$doc])* pub(crate) const $constant: Exemption = Exemption { name: $name, manual: $manual };)*

        /// All exemptions. A report counts them among its covered situations.
        pub const ALL: &[Exemption] = &[$($constant),*];
    };
}

exemptions! {
    /// A node whose identity file is lost or damaged refuses to start, and the operator empties its directory.
    LOST_IDENTITY = "exempt_lost_identity", "design/operations.md#lost-files";
    /// A member whose removal was requested stays out until the operator adds it.
    REQUESTED_REMOVAL = "exempt_requested_removal", "OPERATIONS.md#membership-changes";
    /// `membership.remove_dead_after` has removed a member that had a fault for that long.
    DEAD_MEMBER = "exempt_dead_member", "CONFIGURATION.md#membership";
    /// A lost machine returns after a recovery and stops, and the operator empties its directory.
    SUPERSEDED = "exempt_superseded", "guides/lost-quorum.md#when-lost-machines-return";
    /// The protocol level rose while a node was no member, so the operator must upgrade it before it can join.
    OUTDATED_NODE = "exempt_outdated_node", "COMPATIBILITY.md#upgrades-and-downgrades";
    /// A KVS node returns with writes that may undo a delete, and waits until the operator joins it.
    OUTDATED_WRITES = "exempt_outdated_writes", "KVS.md#a-node-that-stayed-away";
    /// A revision between a damaged object and the next verified backup cannot be restored.
    DAMAGED_OBJECT = "exempt_damaged_object", "design/backup.md#gaps";
    /// The backup has a gap at revisions during which one of the other causes held.
    BACKUP_GAP = "exempt_backup_gap", "design/backup.md#gaps";
    /// A time cannot be restored, because the cluster's clock was set or has lagged.
    AMBIGUOUS_TIME = "exempt_ambiguous_time", "design/backup.md#times";
    /// A deadline was converted with an earlier measurement of the wall clocks.
    EARLIER_CLOCK_OFFSET = "exempt_earlier_clock_offset", "API.md#key-expiry-ttl";
    /// A write is refused for lack of space after a disk was filled, or a node cannot record its removal.
    FULL_DISK = "exempt_full_disk", "OPERATIONS.md#full-disks-and-corruption";
    /// A write is refused for lack of space, and a member has a quota.
    QUOTA = "exempt_quota", "OPERATIONS.md#size-quota";
    /// A request is refused as one too many, and a member has small limits or expensive writes.
    OVERLOAD = "exempt_overload", "OPERATIONS.md#overload";
    /// A request is refused as one too many, and its user has a rate limit, or it has a password, whose failures are limited.
    RATE_LIMIT = "exempt_rate_limit", "SECURITY.md#users";
}

#[cfg(test)]
mod tests {
    #[test]
    #[allow(clippy::disallowed_methods, reason = "the manual is not part of a simulation")]
    fn each_exemption_names_a_section_of_the_manual() {
        for exemption in super::ALL {
            let (file, anchor) = exemption.manual.split_once('#').unwrap();
            let path = format!("{}/../../docs/{file}", env!("CARGO_MANIFEST_DIR"));
            let text =
                std::fs::read_to_string(path).unwrap().to_lowercase().replace(['(', ')'], "");
            let heading = format!("# {}\n", anchor.replace('-', " "));
            assert!(text.contains(&heading), "{exemption:?}");
        }
    }
}
