//! Leases.

use serde_json::{Map, Value};

use super::{
    base64, duration, lease_id, list, number, object, or_null, reference, require_one_encoding,
    text,
};

pub(crate) fn add_to(schemas: &mut Map<String, Value>) {
    let mut add = |name: &str, schema| drop(schemas.insert(name.to_owned(), schema));
    add("Grant", object(fields! { ttl: duration() }));
    add("Granted", object(fields! { id: lease_id(), ttl_ms: number(), expires_at_ms: number() }));
    let lease = fields! {
        id: lease_id(), ttl_ms: number(), left_ms: number(), expires_at_ms: number(), keys: number(),
    };
    let page = |items| fields! { items: list(items), next: or_null(text()), revision: number() };
    add("Lease", object(lease.clone()));
    add("Leases", object(page(reference("Lease"))));
    let key = require_one_encoding(object(fields! { key?: text(), key_base64?: base64() }), "key");
    add("LeaseKeys", object(lease.into_iter().chain(page(key))));
}
