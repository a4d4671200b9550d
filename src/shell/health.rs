//! The `health` command, and the probes that fill the last column of `members`.

use futures_util::future::join_all;

use super::exit::Failure;
use super::run::{MEMBER_TIMEOUT, Session};
use super::top::reason_for_listing;
use crate::client::Members;

impl Session {
    /// Fails unless the current server is ready. With `live`, only checks that the server is running.
    pub(super) async fn health(&self, live: bool) -> Result<(), Failure> {
        // The health endpoints need no authentication. Send no credentials, so that an expired token cannot make them
        // fail.
        let client = self.client.clone().without_credentials();
        if live {
            client.live().await?;
            return self.print_message("OK");
        }
        let ready = client.ready().await?;
        if ready.ready { self.print_message("OK") } else { Err(Failure::Extra(ready.reasons)) }
    }

    /// Returns for each member why it does not respond, or `None` if it responds or has no HTTP address.
    pub(super) async fn probe_members(&self, members: &Members) -> Vec<Option<String>> {
        join_all(members.servers.iter().map(async |member| {
            let server = Some(member.http_address.as_str()).filter(|server| !server.is_empty())?;
            let error = self.client.status_of(server, MEMBER_TIMEOUT).await.err()?;
            // A "forbidden" error is a response too, so the node counts as reachable.
            (!error.is_code("forbidden")).then(|| reason_for_listing(&error))
        }))
        .await
    }
}
