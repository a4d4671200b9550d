//! The commands `add`, `touch`, `copy` and `rename`.

use std::time::Duration;

use serde_json::json;

use super::exit::Failure;
use super::output::Output;
use super::run::Session;
use crate::api::item::Entry;
use crate::client::{Added, ClientError, CopyOptions};
use crate::types::Increment;

impl Session {
    pub(super) async fn add(&self, key: &[u8], increment: Increment) -> Result<(), Failure> {
        let Added { value, revision, .. } =
            self.client.add(key, increment).await.map_err(ClientError::from)?;
        self.print_result(
            || format!("{value}\n"),
            || json!({ "value": value.to_string(), "revision": revision }),
        )
    }

    pub(super) async fn touch(&self, key: Vec<u8>, ttl: Duration) -> Result<(), Failure> {
        let value = self.client.touch(&key, ttl).await?.ok_or(Failure::NotFound(key))?;
        if self.output != Output::Json {
            return self.print_value(&value.bytes);
        }
        let entry = Entry { revision: Some(value.mod_revision), ..Entry::default() };
        self.write_lines([json!(entry.with_value(&value.bytes))])
    }

    pub(super) async fn copy(
        &self,
        from: Vec<u8>,
        to: &[u8],
        options: CopyOptions,
        is_rename: bool,
    ) -> Result<(), Failure> {
        let result = if is_rename {
            self.client.rename(&from, to, options).await
        } else {
            self.client.copy(&from, to, options).await
        };
        let written = result.map_err(|error| {
            if error.is_code("key_not_found") { Failure::NotFound(from) } else { error.into() }
        })?;
        self.print_result(|| format!("OK revision {}\n", written.revision), || json!(written))
    }
}
