//! The `txn` and `cas` commands and their output.

use std::fmt::Write;

use serde_json::json;

use super::exit::Failure;
use super::lexer::escape;
use super::output::{Output, for_terminal_or_script};
use super::run::Session;
use super::{json, print};
use crate::client::{ClientError, ExtendedOpResult, TxnOpResult};
use crate::types::{Compare, ExtendedTxn, Key, Lifetime, Operand, Relation, Txn, TxnOp};

impl Session {
    pub(super) async fn txn(&self, extended: &ExtendedTxn) -> Result<(), Failure> {
        let response = self.client.extended_txn(extended).await.map_err(ClientError::from)?;
        if self.output == Output::Json {
            return self.write_lines([json::txn(&response)]);
        }
        let outcome = if response.succeeded {
            for_terminal_or_script("SUCCESS", "OK then")
        } else {
            for_terminal_or_script("FAILURE (comparison failed)", "OK else")
        };
        let mut text = format!("{outcome}, revision {}\n", response.revision);
        let operations = extended.txn.branch(response.succeeded).iter();
        for (operation, result) in operations.zip(&response.results) {
            self.push_result(&mut text, operation, result);
        }
        self.write(text.as_bytes())
    }

    /// Appends one line for a write, and one for each record that was read.
    fn push_result(&self, text: &mut String, operation: &TxnOp, result: &ExtendedOpResult) {
        let key = match operation {
            TxnOp::Put { key, .. } | TxnOp::Get { key } => escape(key.as_bytes()),
            TxnOp::Range { .. } | TxnOp::Delete { .. } => String::new(),
        };
        let result = match result {
            ExtendedOpResult::Basic(result) => result,
            ExtendedOpResult::Add { value, .. } => {
                return text.push_str(&format!("add {key}, value {value}\n"));
            }
            _ => return,
        };
        let line = match result {
            TxnOpResult::Put { version, .. } => format!("put {key}, version {version}"),
            TxnOpResult::Delete { deleted } => format!("deleted {deleted}"),
            TxnOpResult::Get { item: Some(item), .. } => {
                text.push_str(&print::item(item, self.line_style(false)));
                return;
            }
            TxnOpResult::Range { items, more, forgotten: false } => {
                let lines = items.iter().map(|item| print::item(item, self.line_style(false)));
                text.extend(lines);
                match more {
                    true => for_terminal_or_script(
                        "(more keys match than a transaction can return)",
                        "(more than fits a transaction)",
                    )
                    .to_owned(),
                    false => return,
                }
            }
            TxnOpResult::Get { too_large: true, .. } => {
                format!(
                    "{key}: too large for a transaction; {}",
                    for_terminal_or_script("read it with `get`", "`get` prints it")
                )
            }
            TxnOpResult::Get { forgotten: true, .. } | TxnOpResult::Range { .. } => for_terminal_or_script(
                "(read result unavailable: an earlier attempt was applied, or the server is short of memory)",
                "(done before, and what was read then is not known any more)",
            )
            .to_owned(),
            TxnOpResult::Get { .. } => format!("{key}: there is no such key"),
        };
        writeln!(text, "{line}").expect("writing to a String cannot fail");
    }

    /// Stores `new` if the value is `old`, keeping the key's expiry. Otherwise fails with the current value.
    pub(super) async fn compare_and_swap(
        &self,
        key: Vec<u8>,
        old: Vec<u8>,
        new: Vec<u8>,
    ) -> Result<(), Failure> {
        let key = Key::new(key).map_err(|error| Failure::Key(error.to_string()))?;
        let is_old =
            Compare { key: key.clone(), is: Relation::Equal, to: Operand::Value(old.into()) };
        let put = TxnOp::Put { key: key.clone(), value: new.into(), lifetime: Lifetime::Unbounded };
        let swap = Txn::new(vec![is_old], vec![put], vec![TxnOp::Get { key: key.clone() }])
            .map_err(|error| Failure::Key(error.to_string()))?;
        let mut response = self.client.txn_keeping_expiry(&swap, &[0]).await?;
        if response.succeeded {
            return self.print_result(
                || format!("OK revision {}\n", response.revision),
                || json!({ "swapped": true, "revision": response.revision }),
            );
        }
        let value = match response.results.pop() {
            Some(TxnOpResult::Get { item: Some(item), .. }) => item.value,
            Some(TxnOpResult::Get { item: None, too_large: false, forgotten: false }) => {
                return Err(Failure::NotFound(key.as_bytes().to_vec()));
            }
            _ => None,
        };
        Err(Failure::OtherValue { key: key.as_bytes().to_vec(), value: value.map(Into::into) })
    }
}
