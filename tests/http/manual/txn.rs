//! Transactions.

use serde_json::{Value, json};

use crate::http::manual::cases;
use crate::http::manual::fixture::{Fixture, revision};

// Each case pairs a quotation from the documentation, usually the start of a table row, with the check for it.
cases! {
    "| `key` | the key whose record is compared" => compare_sees_state_before_txn,
    "| one of `value`, `version`, `create_revision`, `mod_revision`, `exists` |" => compare_supports_every_field,
    "| `is` |" => compare_supports_six_operators,
    "| `{\"op\":\"put\"" => put_returns_version,
    "| `{\"op\":\"get\"" => get_sees_earlier_operations,
    "| `{\"op\":\"range\"" => range_returns_items,
    "| `{\"op\":\"delete\"" => keys_and_ranges_are_deleted,
    "A transaction that writes nothing takes no revision" => read_only_txn_keeps_revision,
}

async fn txn(fixture: &Fixture, txn: Value) -> Value {
    let reply = fixture.post("/txn", &txn.to_string()).await;
    assert_eq!(reply.status, 200, "{txn}: {reply:?}");
    let response = reply.json();
    assert_eq!(response["revision"], revision(&reply));
    response
}

/// Returns whether the comparison succeeds in a transaction.
async fn compare_succeeds(fixture: &Fixture, compare: Value) -> bool {
    txn(fixture, json!({ "compare": [compare] })).await["succeeded"].as_bool().unwrap()
}

async fn compare_sees_state_before_txn(fixture: &Fixture) {
    fixture.store("txn/seat", "free").await;
    let take_seat = json!({
        "compare": [{ "key": "txn/seat", "value": "free" }],
        "success": [{ "op": "put", "key": "txn/seat", "value": "taken" }],
        "failure": [{ "op": "get", "key": "txn/seat" }],
    });
    assert_eq!(txn(fixture, take_seat.clone()).await["succeeded"], true);
    let second = txn(fixture, take_seat).await;
    assert_eq!(second["succeeded"], false);
    assert_eq!(second["results"][0]["item"]["value"], "taken");
}

async fn compare_supports_every_field(fixture: &Fixture) {
    let first = fixture.store("txn/field", "v1").await;
    let second = fixture.store("txn/field", "v2").await;
    for (field, matching, different) in [
        ("value", json!("v2"), json!("v1")),
        ("value_base64", json!("djI="), json!("djE=")),
        ("version", json!(2), json!(1)),
        ("create_revision", json!(first), json!(second)),
        ("mod_revision", json!(second), json!(first)),
        ("exists", json!(true), json!(false)),
    ] {
        assert!(
            compare_succeeds(fixture, json!({ "key": "txn/field", field: matching })).await,
            "{field}"
        );
        assert!(
            !compare_succeeds(fixture, json!({ "key": "txn/field", field: different })).await,
            "{field}"
        );
    }
    assert!(compare_succeeds(fixture, json!({ "key": "txn/none", "version": 0 })).await);
    assert!(
        !compare_succeeds(fixture, json!({ "key": "txn/none", "value": "", "is": "!=" })).await
    );
}

async fn compare_supports_six_operators(fixture: &Fixture) {
    fixture.store("txn/is", "b").await;
    for (operator, operand) in
        [("=", "b"), ("!=", "a"), ("<", "c"), ("<=", "b"), (">", "a"), (">=", "b")]
    {
        assert!(
            compare_succeeds(fixture, json!({ "key": "txn/is", "value": operand, "is": operator }))
                .await,
            "{operator} {operand}"
        );
    }
    for (operator, operand) in
        [("=", "a"), ("!=", "b"), ("<", "b"), ("<=", "a"), (">", "b"), (">=", "c")]
    {
        assert!(
            !compare_succeeds(
                fixture,
                json!({ "key": "txn/is", "value": operand, "is": operator })
            )
            .await,
            "{operator} {operand}"
        );
    }
}

async fn put_returns_version(fixture: &Fixture) {
    let put = |key: &str, extra_fields: Value| {
        let mut put = json!({ "op": "put", "key": key, "value": "v" });
        put.as_object_mut().unwrap().extend(extra_fields.as_object().unwrap().clone());
        put
    };
    let lease = fixture.post("/leases?ttl=1h", "").await.json()["id"].clone();
    let response = txn(
        fixture,
        json!({ "success": [
            put("txn/put", json!({})),
            put("txn/ttl", json!({ "ttl": "1h" })),
            put("txn/lease", json!({ "lease": lease })),
        ] }),
    )
    .await;
    let result = json!({ "op": "put", "create_revision": response["revision"], "version": 1 });
    assert_eq!(response["results"], json!([result, result, result]));
    assert!(fixture.get("/kv/txn/ttl").await.header("x-conure-ttl").is_some());
    assert_eq!(fixture.get("/kv/txn/lease").await.header("x-conure-lease"), lease.as_str());
}

async fn get_sees_earlier_operations(fixture: &Fixture) {
    fixture.store("txn/get", "v").await;
    let response = txn(
        fixture,
        json!({ "success": [
            { "op": "get", "key": "txn/get" },
            { "op": "delete", "key": "txn/get" },
            { "op": "get", "key": "txn/get" },
        ] }),
    )
    .await;
    assert_eq!(response["results"][0]["item"]["value"], "v");
    assert_eq!(response["results"][2], json!({ "op": "get", "item": null }));
}

async fn range_returns_items(fixture: &Fixture) {
    for key in ["a", "b", "c"] {
        fixture.store(&format!("txn/range/{key}"), key).await;
    }
    let range = |extra_fields: Value| {
        let mut range = json!({ "op": "range", "prefix": "txn/range/" });
        range.as_object_mut().unwrap().extend(extra_fields.as_object().unwrap().clone());
        json!({ "success": [range] })
    };
    let response =
        txn(fixture, range(json!({ "limit": 2, "reverse": true, "keys_only": true }))).await;
    let result = &response["results"][0];
    assert_eq!(
        (&result["items"][0]["key"], &result["more"]),
        (&json!("txn/range/c"), &json!(true))
    );
    assert_eq!(result["items"][0]["value"], Value::Null);
    let response =
        txn(fixture, range(json!({ "start": "txn/range/b", "end": "txn/range/c" }))).await;
    assert_eq!(response["results"][0]["items"].as_array().map(Vec::len), Some(1));
}

async fn keys_and_ranges_are_deleted(fixture: &Fixture) {
    for key in ["a", "b", "c", "d"] {
        fixture.store(&format!("txn/delete/{key}"), key).await;
    }
    let response = txn(
        fixture,
        json!({ "success": [
            { "op": "delete", "key": "txn/delete/a" },
            { "op": "delete", "start": "txn/delete/b", "end": "txn/delete/d" },
            { "op": "delete", "prefix": "txn/delete/" },
        ] }),
    )
    .await;
    let counts: Vec<&Value> =
        response["results"].as_array().unwrap().iter().map(|it| &it["deleted"]).collect();
    assert_eq!(counts, [1, 2, 1]);
}

async fn read_only_txn_keeps_revision(fixture: &Fixture) {
    let before = fixture.store("txn/reads", "v").await;
    let read = json!({ "success": [{ "op": "get", "key": "txn/reads" }] });
    assert_eq!(txn(fixture, read).await["revision"], before);
}
