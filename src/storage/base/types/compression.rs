//! The setting for the compression of stored values.

/// The compression of the values that a node writes. Every node can read all forms, so the members of a cluster may differ.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
#[non_exhaustive]
pub enum Compression {
    /// Values are not compressed.
    Off,
    /// Each value is compressed on its own.
    #[default]
    Value,
    /// Each value is compressed with a dictionary, once a requested compaction has trained one.
    Dictionary,
}

impl Compression {
    /// All settings.
    pub const ALL: &[Compression] =
        &[Compression::Off, Compression::Value, Compression::Dictionary];

    /// Returns the name in the configuration.
    pub fn name(self) -> &'static str {
        self.into()
    }
}
