//! The `lease` command: grants, renews, revokes and lists leases.

use serde_json::json;

use super::command::Lease;
use super::exit::Failure;
use super::lexer::escape;
use super::output::Output;
use super::print;
use super::run::Session;
use crate::api::item::Entry;
use crate::client::LeaseInfo;
use crate::types::LeaseId;

impl Session {
    pub(super) async fn lease(&self, lease: Lease) -> Result<(), Failure> {
        match lease {
            Lease::Grant(ttl) => {
                let id = self.client.lease_grant(ttl).await?;
                self.print_result(|| format!("{id}\n"), || json!({ "id": id.to_string() }))
            }
            Lease::KeepAlive(id) => {
                self.client.lease_keep_alive(id).await?;
                self.print_message("OK")
            }
            Lease::Revoke(id) => {
                let revoked = self.client.lease_revoke(id).await?;
                let deleted = revoked.deleted;
                self.print_result(
                    || format!("OK deleted {deleted}\n"),
                    || json!({ "deleted": deleted }),
                )
            }
            Lease::Show(id) => self.show_lease(id).await,
            Lease::List => self.list_leases().await,
        }
    }

    /// Prints a lease and its keys, one per line.
    async fn show_lease(&self, id: LeaseId) -> Result<(), Failure> {
        let mut cursor: Option<String> = None;
        loop {
            let page = self.client.lease(id, cursor.as_deref()).await?;
            let page = page.ok_or_else(|| Failure::NoLease(id))?;
            if cursor.is_none() {
                let lease = [page.lease];
                self.print_result(|| print::leases(&lease), || json!(lease[0]))?;
            }
            match self.output {
                Output::Json => {
                    self.write_lines(page.names.iter().map(|key| json!(Entry::of_key(key))))?;
                }
                Output::Plain | Output::Table => {
                    let names = page.names.iter().map(|key| format!("{}\n", escape(key)));
                    self.write(names.collect::<String>().as_bytes())?;
                }
            }
            cursor = page.next;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    /// Prints all leases, one per line.
    async fn list_leases(&self) -> Result<(), Failure> {
        let mut leases: Vec<LeaseInfo> = Vec::new();
        let mut cursor: Option<String> = None;
        loop {
            let page = self.client.leases(cursor.as_deref()).await?;
            leases.extend(page.items);
            cursor = page.next;
            if cursor.is_none() {
                return match self.output {
                    Output::Json => self.write_lines(leases.iter().map(|lease| json!(lease))),
                    Output::Plain | Output::Table => self.write(print::leases(&leases).as_bytes()),
                };
            }
        }
    }
}
