//! The state of a node's continuous backup that others than its uploader read.

use std::collections::VecDeque;

use super::log_hold::LogHold;
use crate::actors::backup::BackupOptions;
use crate::env::Random;
use crate::metrics::BackupStatus;
use crate::storage::encryption::Keyring;
use crate::sync::Mutex;

/// The number of processes whose timelines are recognized.
const MAX_WRITERS: usize = 256;

/// The backup of one store.
#[derive(Default)]
pub struct Backup {
    /// The id of the key that encrypts the backups and the files.
    pub key_id: Option<String>,
    pub location: Option<String>,
    /// The random number in the names of all timelines of this process. `None` without a location.
    pub writer: Option<u32>,
    pub log_hold: LogHold,
    /// The status that the uploader has last published.
    pub status: Mutex<Option<BackupStatus>>,
    /// The writers of the members, newest first.
    known_writers: Mutex<VecDeque<u32>>,
}

impl Backup {
    pub fn new(keys: &Keyring, options: Option<&BackupOptions>, random: &dyn Random) -> Backup {
        Backup {
            key_id: keys.current_id().map(|id| id.to_string()),
            location: options.map(|it| it.location.to_string().trim_end_matches('/').to_owned()),
            writer: options.map(|_| random.next_u64() as u32),
            log_hold: LogHold::new(options.map_or(0, |it| it.settings.max_log_bytes)),
            ..Backup::default()
        }
    }

    pub(crate) fn note_writer(&self, writer: u32) {
        let mut writers = self.known_writers.lock();
        writers.retain(|known| *known != writer);
        writers.push_front(writer);
        writers.truncate(MAX_WRITERS);
    }

    /// Returns whether a timeline with this random number is known to be of this cluster, and not of a copy.
    pub(crate) fn knows_writer(&self, writer: u32) -> bool {
        self.writer == Some(writer) || self.known_writers.lock().contains(&writer)
    }
}
