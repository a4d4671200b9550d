//! The specifications of the commands `health` and `doctor`.

use super::flag;
use crate::shell::spec::Spec;

pub(crate) const HEALTH: Spec = Spec {
    name: "health",
    aliases: &[],
    usage: "health",
    about: "check that the first server in --server is ready for requests; it must be a member, in contact with the \
        leader and caught up. Disk space is not checked. No login is required",
    options: &[flag("--live", "only check that it is running, with or without a quorum")],
    arguments: 0..=0,
    examples: &["health", "health --live"],
};

pub(crate) const DOCTOR: Spec = Spec {
    name: "doctor",
    aliases: &[],
    usage: "doctor",
    about: "check the whole cluster, and list its problems with their remedies; exits with 0 if it is healthy, 8 if it \
        is degraded, 9 if puts fail, and 10 if the server cannot tell",
    options: &[],
    arguments: 0..=0,
    examples: &["doctor", "doctor -o json"],
};
