//! The interpretation of responses from earlier releases.

use super::super::call::ProblemExtensions;
use super::super::{Applied, ClientError, Problem};

/// Fills in the members that releases before 0.6 state only in the text of a problem.
pub(crate) fn add_extensions_from_text(extensions: &mut ProblemExtensions, problem: &Problem) {
    if problem.status == 401 {
        extensions.revoked.get_or_insert_with(|| problem.detail.contains("revoked"));
    }
    if problem.status == 503 && extensions.moved_to.is_none() {
        let mut reasons = problem.detail.split("; ");
        extensions.moved_to = reasons
            .find_map(|reason| reason.strip_prefix("this node has moved to the Raft address "))
            .map(str::to_owned);
    }
}

impl ClientError {
    /// Returns whether a write with `ttl=keep` was refused because a member is older than release 0.5.
    #[doc(hidden)]
    pub fn is_unsupported_keep(&self) -> bool {
        self.applied() == Applied::No
            && ["bad_parameter", "bad_body", "refused"].iter().any(|code| self.is_code(code))
    }
}
