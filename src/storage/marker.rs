//! Marker files: short texts beside `identity` that record the outcome of a recovery, or the protections of a node. See
//! docs/FORMAT.md.

use std::io;

use super::disk::{Disk, replace_file};

/// The most that is read of a marker.
const MAX_BYTES: u64 = 4_096;

/// A marker file.
#[derive(Clone, Copy)]
pub struct Marker(&'static str);

impl Marker {
    /// A recovered cluster has replaced this node's cluster, so the node must not start.
    pub const SUPERSEDED: Marker = Marker("superseded");
    /// Whether this node of a recovered cluster replaces the old cluster.
    pub const RECOVERED: Marker = Marker("recovered");
    /// The protections with which this node has run.
    pub const PROTECTIONS: Marker = Marker("protections");

    pub(super) const ALL: [Marker; 3] =
        [Marker::SUPERSEDED, Marker::RECOVERED, Marker::PROTECTIONS];

    pub fn name(self) -> &'static str {
        self.0
    }

    /// Returns the text, or `None` if there is no such file.
    pub fn read(self, disk: &dyn Disk) -> io::Result<Option<String>> {
        if !disk.list()?.iter().any(|name| name == self.0) {
            return Ok(None);
        }
        let file = disk.open(self.0)?;
        let mut bytes = vec![0; file.len()?.min(MAX_BYTES) as usize];
        file.read_at(0, &mut bytes)?;
        Ok(Some(String::from_utf8_lossy(&bytes).trim_matches(['\n', '\0']).to_owned()))
    }

    /// Replaces the file durably. A crash leaves the old text or the new one.
    pub fn write(self, disk: &dyn Disk, text: &str) -> io::Result<()> {
        replace_file(disk, self.0, |file| file.write_at(0, format!("{text}\n").as_bytes()))
    }
}
