//! Users, roles and tokens.

use serde_json::{Map, Value, json};

use super::{base64, duration, flag, list, number, object, or_null, reference, text};

pub(crate) fn add_to(schemas: &mut Map<String, Value>) {
    let mut add = |name: &str, schema| drop(schemas.insert(name.to_owned(), schema));
    let role = || {
        fields! {
            read?: list(text()), write?: list(text()), monitor?: flag(), operate?: flag(), backup?: flag(), admin?: flag(),
        }
    };
    add("Role", object(role()));
    let user = object(
        fields! { name: text(), roles: list(text()), has_password: flag(), rate?: number() },
    );
    let token = object(fields! {
        id: text(), user: text(), expires_at_ms: number(),
        label?: text(), created_at_ms?: number(), last_used_at_ms?: number(),
    });
    let roles = json!({ "type": "object", "additionalProperties": reference("Role") });
    let range = object(fields! {
        role: text(), start?: text(), start_base64?: base64(), end?: text(), end_base64?: base64(),
        read: flag(), write: flag(),
    });
    let permissions = fields! {
        read: list(text()), write: list(text()), ranges: list(range.clone()),
        monitor: flag(), operate: flag(), backup: flag(), admin: flag(),
    };
    add("Permissions", object(permissions));
    let access =
        fields! { users: list(user), roles: roles, ranges: list(range), tokens: list(token) };
    add("Access", object(access));
    let change = |name, fields| object([(name, object(fields))]);
    let changes = [
        change("set_user", fields! { name: text(), roles?: list(text()), password?: text() }),
        change("set_rate", fields! { name: text(), per_second: number() }),
        change("remove_user", fields! { name: text() }),
        change("set_role", fields! { name: text() }.into_iter().chain(role()).collect()),
        change("remove_role", fields! { name: text() }),
        change("remove_token", fields! { id: text() }),
    ];
    add("AccessChange", json!({ "oneOf": changes }));
    add("Login", object(fields! { user?: text(), ttl?: duration(), label?: text() }));
    add(
        "LoggedIn",
        object(fields! { user: text(), token: text(), token_id: text(), expires_at_ms: number() }),
    );
    add("WhoAmI", object(fields! { user: or_null(text()), roles: list(text()) }));
}
