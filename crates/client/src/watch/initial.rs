//! A watch that begins with the current keys, and reloads them if it cannot resume. Mirrors and the shell build on it.

use super::super::{Client, ClientError};
use super::cursor::Cursor;
use super::{Event, Watch};
use crate::types::Revision;

/// One step of an [`InitialWatcher`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Update {
    /// All keys follow as puts, up to `Synced`.
    Loading,
    /// A current key, or a change.
    Event(Box<Event>),
    /// The events so far lead to the state at this revision.
    Position(Revision),
    /// Like `Position`, and the watch has caught up.
    Synced(Revision),
    /// The connection has ended.
    Disconnected,
}

/// The stream of [`Client::watch_with_initial_keys`].
#[non_exhaustive]
pub struct InitialWatcher(Cursor);

impl Client {
    /// Watches with `initial=true`. `watch.from` is ignored.
    #[doc(hidden)]
    pub fn watch_with_initial_keys(&self, watch: Watch) -> InitialWatcher {
        let mut cursor = Cursor::new(self.unbounded(), watch);
        cursor.markers = Some(Default::default());
        InitialWatcher(cursor)
    }
}

impl InitialWatcher {
    /// Waits for the next update.
    ///
    /// # Errors
    ///
    /// Fails if no server accepts the watch within the client's timeout. The next call begins with another server, which may
    /// accept what this one has refused, as during an upgrade.
    pub async fn next(&mut self) -> Result<Update, ClientError> {
        loop {
            if let Some(marker) = self.0.markers.as_mut().and_then(|markers| markers.pop_front()) {
                return Ok(marker);
            }
            match self.0.step().await.inspect_err(|_| self.0.leave_server()) {
                Ok(Some(event)) => return Ok(Update::Event(Box::new(event))),
                Ok(None) if self.0.is_connected() => {}
                Err(error) if !error.is_code("revision_trimmed") => return Err(error),
                _ => return Ok(Update::Disconnected),
            }
        }
    }
}
