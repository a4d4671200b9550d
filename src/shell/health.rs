//! The commands `health`, `status` and `members`.

use futures_util::future::join_all;

use super::exit::Failure;
use super::run::{MEMBER_TIMEOUT, Session};
use super::top::{reason_for_listing, serves_only_keys};
use super::{json, print};
use crate::client::{Member, Members};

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

    pub(super) async fn status(&self) -> Result<(), Failure> {
        let status = self.client.status().await?;
        let full_members = self.client.full_members().await?;
        self.print_result(
            || print::status(&status) + &print::full_disks(&full_members),
            || json::with_full_members(serde_json::json!(status), &full_members),
        )
    }

    pub(super) async fn members(&self) -> Result<(), Failure> {
        let members = self.client.members().await?;
        let (errors, full_members) =
            tokio::join!(self.probe_members(&members), self.client.full_members());
        let full_members = full_members.unwrap_or_default();
        let note = |(member, error): (&Member, &Option<String>)| {
            let full = full_members.contains(&member.id).then_some(print::DISK_FULL);
            let notes: Vec<&str> = error.as_deref().into_iter().chain(full).collect();
            (!notes.is_empty()).then(|| notes.join(", "))
        };
        let notes: Vec<_> = members.servers.iter().zip(&errors).map(note).collect();
        self.print_result(
            || print::members(&members, &notes),
            || json::with_full_members(json::members(&members, &errors), &full_members),
        )
    }

    /// Returns for each member why it does not respond, or `None` if it responds or has no HTTP address.
    async fn probe_members(&self, members: &Members) -> Vec<Option<String>> {
        join_all(members.servers.iter().map(async |member| {
            let server = Some(member.http_address.as_str()).filter(|server| !server.is_empty())?;
            let error = self.client.status_of(server, MEMBER_TIMEOUT).await.err()?;
            // These errors are responses too, so the node counts as reachable.
            let has_responded = error.is_code("forbidden") || serves_only_keys(&error);
            (!has_responded).then(|| reason_for_listing(&error))
        }))
        .await
    }
}
