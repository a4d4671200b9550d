//! One pass of the retry loop over the servers, and the choice of the error that a failed call reports.

use super::error::{Applied, ClientError};

/// The state of one pass over the server list.
#[derive(Default)]
pub struct Round {
    pub number: u32,
    pub tried: Vec<String>,
    pub redirects: u32,
    /// The error to report if this is the last round. A failure to connect does not replace an earlier error.
    error: Option<ClientError>,
    /// An informative error that preceded `error`, in this or an earlier round: an error response, or else a broken
    /// connection.
    earlier_error: Option<ClientError>,
    /// The error of an attempt that was certainly applied. It outranks all others.
    applied_error: Option<ClientError>,
}

fn is_attempt_timeout(error: &ClientError) -> bool {
    matches!(error, ClientError::Lost { source, .. } if source.is_timeout())
        || matches!(error, ClientError::Silent { .. })
}

impl Round {
    pub fn add(&mut self, server: String, error: ClientError) {
        self.tried.push(server);
        if error.was_applied() {
            self.applied_error = Some(error);
            return;
        }
        let is_connect_error = matches!(error, ClientError::Unreachable { .. });
        if !is_connect_error || self.error.is_none() {
            self.save_informative_error();
            self.error = Some(error);
        }
    }

    fn save_informative_error(&mut self) {
        let is_refusal = |error: &ClientError| matches!(error, ClientError::Refused { .. });
        let was_refused = self.earlier_error.as_ref().is_some_and(is_refusal);
        let is_informative = |error: &ClientError| match error {
            ClientError::Lost { .. } => !was_refused && !is_attempt_timeout(error),
            error => is_refusal(error),
        };
        if let Some(error) = self.error.take_if(|error| is_informative(error)) {
            self.earlier_error = Some(error);
        }
    }

    pub fn next(mut self) -> Round {
        self.save_informative_error();
        let Round { number, earlier_error, applied_error, .. } = self;
        Round { number: number + 1, earlier_error, applied_error, ..Round::default() }
    }

    /// Returns whether no server accepted a connection in this round.
    pub fn is_unreachable(&self) -> bool {
        matches!(self.error, Some(ClientError::Unreachable { .. }))
    }

    /// Returns the error of a call that ends in the middle of a round, and was certainly not applied.
    pub fn into_refusal(mut self) -> ClientError {
        if self.is_unreachable() && self.earlier_error.is_some() {
            self.error = self.earlier_error.take();
        }
        self.into_error(Applied::No)
    }

    /// Returns the error of the whole call. `overall_applied` is `Unknown` if any attempt may have been applied.
    pub fn into_error(self, overall_applied: Applied) -> ClientError {
        // If the last attempt timed out, an earlier error is more informative.
        let timed_out = self.error.as_ref().is_some_and(is_attempt_timeout);
        let earlier_error = self.earlier_error.filter(|_| timed_out);
        let mut error =
            self.applied_error.or(earlier_error).or(self.error).unwrap_or(ClientError::NoServers);
        match &mut error {
            ClientError::Unreachable { tried, applied, .. } => {
                *tried = self.tried;
                *applied = overall_applied;
            }
            // A failed condition (412) is certainly not applied, even after an attempt with an unknown outcome. Had
            // that attempt been applied, the server would have returned the result recorded under the idempotency key
            // instead.
            ClientError::Refused { problem, .. } if problem.status == 412 => {}
            ClientError::Refused { applied, .. } | ClientError::Lost { applied, .. } => {
                *applied = overall_applied
            }
            _ => {}
        }
        error
    }
}
