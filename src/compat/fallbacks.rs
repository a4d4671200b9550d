//! The message texts that programs interpret, because a released protocol or type has no room for a code. These texts are
//! frozen. Any other message may be reworded.

use crate::api::problem::Problem;

/// The reason for unreadiness from which releases before 0.6 read a node's new address.
pub(crate) const MOVED_TO: &str = "this node has moved to the Raft address ";

/// The end of the error for a copy or a rename whose target exists. It has the code of any failed condition, and the
/// released [`Problem`] cannot get another field.
pub(crate) const SET_OVERWRITE: &str = "set the option overwrite";

/// Returns whether a copy or a rename has failed because its target exists.
pub(crate) fn is_target_taken(problem: &Problem) -> bool {
    problem.code == "condition_failed" && problem.detail.ends_with(SET_OVERWRITE)
}

/// Returns whether a node has refused a client certificate, or the lack of one.
pub(crate) fn is_certificate_refusal(problem: &Problem) -> bool {
    problem.status == 401 && problem.detail.contains("certificate")
}

/// Returns whether an etcd port has refused the credentials. Its errors have etcd's form.
pub(crate) fn is_etcd_login_refusal(problem: &Problem) -> bool {
    problem.code.is_empty() && problem.status == 401 && problem.title.contains("etcdserver")
}

/// Returns whether the bare-key API has not found a key. Its errors have metaStore's form.
pub(crate) fn is_missing_bare_key(problem: &Problem) -> bool {
    problem.status == 404 && problem.title.contains("Failed to GET")
}

/// Returns the message version of a KVS node of an earlier release, if `error` is its refusal of version `sent`.
pub(crate) fn version_of_refusing_node(error: &str, sent: u8) -> Option<u8> {
    let (_, rest) = error.split_once(&format!("speaks version {sent}, this one "))?;
    rest.split(|character: char| !character.is_ascii_digit()).next()?.parse().ok()
}
