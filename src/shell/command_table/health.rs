//! The specification of the `health` command.

use super::flag;
use crate::shell::spec::Spec;

pub const HEALTH: Spec = Spec {
    name: "health",
    aliases: &[],
    usage: "health",
    about: "check that the first server in --server is ready for requests; it must be a member, in contact with the \
        leader and caught up. Disk space is not checked. No login is required",
    options: &[flag("--live", "only check that it is running, with or without a quorum")],
    arguments: 0..=0,
    examples: &["health", "health --live"],
};
