//! The checks of an import's first pass, before it writes anything.

use super::ImportOptions;
use crate::client::Client;
use crate::shell::exit::Failure;
use crate::shell::export_format::Put;
use crate::shell::files::MAX_VALUE_BYTES;
use crate::shell::lexer::quote;
use crate::shell::print;
use crate::types::{Condition, DEFAULT_MAX_VALUE_BYTES, Key};

/// The lowest `limits.max_value_bytes`.
const ALWAYS_ACCEPTED_BYTES: usize = 1024;

/// No key has this revision.
const NEVER: Condition = Condition::ModRevision(i64::MAX as u64);

#[derive(Default)]
pub(crate) struct Survey {
    /// The length, line and key of the largest value.
    largest: Option<(usize, u64, Key)>,
    /// A key that begins with the prefix twice.
    doubled: Option<Key>,
}

impl Survey {
    pub(crate) fn add(&mut self, number: u64, (key, value, _): &Put, prefix: &[u8]) {
        if value.len() > self.largest.as_ref().map_or(ALWAYS_ACCEPTED_BYTES, |largest| largest.0) {
            self.largest = Some((value.len(), number, key.clone()));
        }
        if self.doubled.is_none()
            && !prefix.is_empty()
            && key.as_bytes()[prefix.len()..].starts_with(prefix)
        {
            self.doubled = Some(key.clone());
        }
    }

    /// Prints any warnings, and fails if a value is too large.
    pub(crate) async fn check(
        self,
        client: &Client,
        options: &ImportOptions,
    ) -> Result<(), Failure> {
        if let Some(key) = self.doubled {
            print::note(&format!(
                "warning: the file already has the prefix, which gives keys such as {}; omit --prefix to keep the names",
                quote(key.as_bytes())
            ));
        }
        let Some((len_bytes, number, key)) = self.largest else { return Ok(()) };
        let value =
            format!("line {number}: the value of {} has {len_bytes} bytes", quote(key.as_bytes()));
        if len_bytes as u64 > MAX_VALUE_BYTES {
            return Err(options.refusal(&format!(
                "{value}, and no node accepts more than {MAX_VALUE_BYTES}; split it"
            )));
        }
        if options.is_dry_run {
            if len_bytes > DEFAULT_MAX_VALUE_BYTES {
                print::note(&format!(
                    "warning: {value}, which exceeds the default of limits.max_value_bytes"
                ));
            }
            return Ok(());
        }
        // A put whose condition fails finds the limit of any release, and that of a proxy. Permissions are checked later.
        match client.put(key.as_bytes(), vec![b'1'; len_bytes], NEVER).await {
            Err(error) if super::is_too_large(&error) => {
                Err(options.refusal(&format!("{value}: {error}")))
            }
            Err(error) => match error.problem().map(|problem| problem.status) {
                Some(403 | 412) => Ok(()),
                _ => Err(error.into()),
            },
            Ok(_) => Ok(()),
        }
    }
}
