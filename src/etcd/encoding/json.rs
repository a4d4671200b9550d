//! The protobuf JSON mapping, derived from the message definitions.
//!
//! The field types determine the mapping except for two things, which are listed here: JSON names that differ from the
//! field name, and the names of enum values.
//!
//! On output, 64-bit integers are strings, bytes are base64, and fields that are 0, false or empty are omitted. Input
//! may use the other representations that the mapping allows, and may contain unknown fields.

mod value;
mod visitors;

use serde::de::{DeserializeSeed, IgnoredAny, MapAccess};

pub(crate) use self::value::Json;
use self::visitors::FieldVisitor;
use crate::text;

/// Defines message structs together with their JSON mapping.
macro_rules! messages {
    ($(
        $(#[$about:meta])*
        pub struct $name:ident {
            $($(#[$note:meta])* pub $field:ident: $kind:ty,)*
        }
    )*) => {$(
        $(#[$about])*
        pub struct $name {
            $($(#[$note])* pub $field: $kind,)*
        }

        $crate::etcd::encoding::json::fields!($name { $($field),* });
    )*};
}
pub(crate) use messages;

/// Implements the JSON mapping for an existing struct.
macro_rules! fields {
    ($name:ident { $($field:ident),* }) => {
        // Some messages have no fields.
        #[allow(unused_variables)]
        impl $crate::etcd::encoding::json::Fields for $name {
            fn write(&self, object: &mut $crate::etcd::encoding::json::Object<'_>) {
                $(object.member(stringify!($name), stringify!($field), &self.$field);)*
            }

            fn read<'de, A: serde::de::MapAccess<'de>>(
                &mut self,
                name: &str,
                map: &mut A,
            ) -> Result<bool, A::Error> {
                $(if $crate::etcd::encoding::json::matches_field(name, stringify!($field)) {
                    $crate::etcd::encoding::json::read_field(&mut self.$field, stringify!($field), map)?;
                    return Ok(true);
                })*
                Ok(false)
            }
        }
    };
}
pub(crate) use fields;

/// The fields of a message. [`fields`] implements it.
pub trait Fields: Default {
    fn write(&self, object: &mut Object<'_>);

    /// Reads the next value into the field called `name`. Returns `false` if there is no such field.
    fn read<'de, A: MapAccess<'de>>(&mut self, name: &str, map: &mut A) -> Result<bool, A::Error>;
}

/// A JSON object that is being written.
pub struct Object<'a> {
    out: &'a mut Vec<u8>,
    is_empty: bool,
}

impl Object<'_> {
    pub fn member(&mut self, message: &str, field: &'static str, value: &impl Json) {
        if value.is_absent() {
            return;
        }
        self.out.extend_from_slice(if self.is_empty { b"\"" } else { b",\"" });
        self.is_empty = false;
        self.out.extend_from_slice(json_name(message, field).as_bytes());
        self.out.extend_from_slice(b"\":");
        value.write(field, self.out);
    }
}

/// Reads the next value into a field, which stays unchanged if the value is `null`.
pub(crate) fn read_field<'de, T: Json, A: MapAccess<'de>>(
    target: &mut T,
    field: &'static str,
    map: &mut A,
) -> Result<(), A::Error> {
    if let Some(value) = map.next_value_seed(FieldVisitor::new(field))? {
        *target = value;
    }
    Ok(())
}

/// Parses a message. An empty body is an empty message.
pub(crate) fn parse<M: Json + Default>(body: &[u8]) -> Result<M, serde_json::Error> {
    let body = text::strip_bom(body).trim_ascii();
    if body.is_empty() {
        return Ok(M::default());
    }
    let mut deserializer = serde_json::Deserializer::from_slice(body);
    let message = FieldVisitor::new("the request").deserialize(&mut deserializer)?;
    // etcd ignores whatever follows, such as a stray brace in a script. Ignoring a second message could lose a write.
    let mut first = serde_json::Deserializer::from_slice(body).into_iter::<IgnoredAny>();
    deserializer.end().or_else(|error| {
        first.next();
        if body[first.byte_offset()..].contains(&b'{') { Err(error) } else { Ok(()) }
    })?;
    Ok(message.unwrap_or_default())
}

/// Returns the JSON name of a field, which for most fields is the Rust name.
fn json_name(message: &str, field: &'static str) -> &'static str {
    match (message, field) {
        (_, "id") => "ID",
        (_, "ttl") => "TTL",
        (_, "granted_ttl") => "grantedTTL",
        (_, "target_id") => "targetID",
        (_, "peer_urls") => "peerURLs",
        (_, "client_urls") => "clientURLs",
        (_, "is_learner") => "isLearner",
        (_, "target_version") => "targetVersion",
        (_, "auth_revision") => "authRevision",
        (_, "hashed_password") => "hashedPassword",
        (_, "perm_type") => "permType",
        ("AlarmRequest" | "AlarmMember", "member_id") => "memberID",
        ("StatusResponse", "db_size") => "dbSize",
        ("StatusResponse", "db_size_in_use") => "dbSizeInUse",
        ("StatusResponse", "db_size_quota") => "dbSizeQuota",
        ("StatusResponse", "raft_index") => "raftIndex",
        ("StatusResponse", "raft_term") => "raftTerm",
        ("StatusResponse", "raft_applied_index") => "raftAppliedIndex",
        ("StatusResponse", "storage_version") => "storageVersion",
        ("StatusResponse", "downgrade_info") => "downgradeInfo",
        _ => strip_raw_prefix(field),
    }
}

/// Strips the `r#` of a raw identifier.
fn strip_raw_prefix(field: &str) -> &str {
    field.trim_start_matches("r#")
}

/// Returns whether a JSON name matches a field, ignoring case and underscores: `modRevision` matches `mod_revision`,
/// and `ID` matches `id`.
pub(crate) fn matches_field(name: &str, field: &str) -> bool {
    fn letters(name: &str) -> impl Iterator<Item = u8> {
        name.bytes().filter(|letter| *letter != b'_').map(|letter| letter.to_ascii_lowercase())
    }
    letters(name).eq(letters(strip_raw_prefix(field)))
}

/// Returns the value names of an enum field, indexed by number.
fn enum_names(field: &str) -> &'static [&'static str] {
    match field {
        "sort_order" => &["NONE", "ASCEND", "DESCEND"],
        "sort_target" => &["KEY", "VERSION", "CREATE", "MOD", "VALUE"],
        "result" => &["EQUAL", "GREATER", "LESS", "NOT_EQUAL"],
        "target" => &["VERSION", "CREATE", "MOD", "VALUE", "LEASE"],
        "r#type" => &["PUT", "DELETE"],
        "filters" => &["NOPUT", "NODELETE"],
        "action" => &["GET", "ACTIVATE", "DEACTIVATE"],
        "alarm" => &["NONE", "NOSPACE", "CORRUPT"],
        "perm_type" => &["READ", "WRITE", "READWRITE"],
        "status" => &["UNKNOWN", "SERVING", "NOT_SERVING"],
        _ => &[],
    }
}

#[cfg(test)]
mod tests;
