//! Add, touch, copy and rename.

use serde_json::json;

use crate::http::manual::cases;
use crate::http::manual::fixture::{Fixture, revision, without_time};

cases! {
    "| 412 | `out_of_bounds` |" => add_stays_within_its_bounds,
    "| 409 | `not_an_integer`, `overflow` |" => impossible_add_writes_nothing,
    "| `{\"op\":\"add\"" => failed_add_cancels_its_transaction,
    "sets a new TTL and returns the value" => touch_returns_the_same_value_to_a_retry,
    "| 409 | `key_has_lease` |" => add_keeps_a_lease_and_touch_refuses_it,
    "copies the value and its expiry time or lease" => copy_and_rename_are_conditional,
    "A POST has no body" => mistaken_post_is_refused,
}

async fn add_stays_within_its_bounds(fixture: &Fixture) {
    let problem =
        fixture.post("/kv/add/n?add=-1&min=0", "").await.assert_problem(412, "out_of_bounds");
    assert_eq!(
        (&problem["current_value"], fixture.get("/kv/add/n").await.status),
        (&json!("0"), 404)
    );
    let created = fixture.post("/kv/add/n?add=+1&max=2&ttl=1h", "").await;
    assert_eq!((created.text(), created.header("x-conure-ttl")), ("1", Some("3600000ms")));
    for _ in 0..2 {
        let retried = fixture
            .send("POST", "/kv?key=add/n&add=1&max=2&ttl=1ms", &["Idempotency-Key: add:1"], None)
            .await;
        assert_eq!(retried.text(), "2");
    }
    let problem =
        fixture.post("/kv/add/n?add=1&max=2", "").await.assert_problem(412, "out_of_bounds");
    assert!(problem["current_value"] == "2" && problem["ttl_ms"].as_u64() > Some(1), "{problem}");
    let history = fixture.get_json("/kv/add/n?history").await;
    assert_eq!(
        (&history["items"][0]["kind"], &history["items"][0]["version"]),
        (&json!("put"), &json!(2))
    );
}

async fn impossible_add_writes_nothing(fixture: &Fixture) {
    for (value, code) in [("many", "not_an_integer"), ("9223372036854775807", "overflow")] {
        fixture.store("add/bad", value).await;
        fixture.post("/kv/add/bad?add=1", "").await.assert_problem(409, code);
        assert_eq!(fixture.get("/kv/add/bad").await.text(), value);
    }
}

async fn failed_add_cancels_its_transaction(fixture: &Fixture) {
    fixture.store("order/a", "9007199254740995").await;
    fixture.store("order/b", "1").await;
    let order = json!({
        "compare": [{ "key": "order/a", "exists": false }],
        "success": [{ "op": "add", "key": "order/a", "delta": 1, "max": 0 }],
        "failure": [
            { "op": "put", "key": "order/1", "value": "placed" },
            { "op": "add", "key": "order/a", "delta": "-2" },
            { "op": "add", "key": "order/b", "delta": -1, "min": 0 },
            { "op": "get", "key": "order/b" },
        ],
    });
    let results = &fixture.post("/txn", &order.to_string()).await.json()["results"];
    assert_eq!(
        [&results[1]["value"], &results[2]["value"], &results[3]["item"]["value"]],
        ["9007199254740993", "0", "0"]
    );
    let before = fixture.get_json("/kv?prefix=order/").await;
    let problem =
        fixture.post("/txn", &order.to_string()).await.assert_problem(412, "out_of_bounds");
    assert!(
        problem["key"] == "order/b" && problem["detail"].to_string().contains("failure[2]"),
        "{problem}"
    );
    assert_eq!(fixture.get_json("/kv?prefix=order/").await["items"], before["items"]);
}

async fn touch_returns_the_same_value_to_a_retry(fixture: &Fixture) {
    fixture.post("/kv/touch?ttl=1h", "").await.assert_problem(404, "key_not_found");
    for len in [0, 10, 60_000] {
        let (value, id) = ("v".repeat(len), format!("Idempotency-Key: touch:{len}"));
        fixture.store("touch", &value).await;
        for expires in [true, false] {
            let touched = fixture.send("POST", "/kv/touch?ttl=1h", &[&id], None).await;
            assert_eq!((touched.status, touched.text()), (200, &*value));
            assert_eq!(fixture.get("/kv/touch").await.header("x-conure-ttl").is_some(), expires);
            fixture.store("touch", "later").await;
        }
    }
}

async fn add_keeps_a_lease_and_touch_refuses_it(fixture: &Fixture) {
    let lease = fixture.post("/leases?ttl=1h", "").await.json();
    let id = lease["id"].as_str().unwrap();
    fixture.store(&format!("add/leased?lease={id}"), "1").await;
    assert_eq!(
        fixture.post("/kv/add/leased?add=1&ttl=1s", "").await.header("x-conure-lease"),
        Some(id)
    );
    fixture.post("/kv/add/leased?ttl=1h", "").await.assert_problem(409, "key_has_lease");
    assert_eq!(fixture.delete(&format!("/leases/{id}")).await.json()["deleted"], 1);
}

async fn copy_and_rename_are_conditional(fixture: &Fixture) {
    let written = fixture.store("copy/a?ttl=1h", "v").await;
    fixture.store("copy/b", "taken").await;
    fixture.post("/kv/copy/none?copy_to=copy/c", "").await.assert_problem(404, "key_not_found");
    fixture.post("/kv/copy/a?rename_to=copy/b", "").await.assert_problem(412, "condition_failed");
    assert_eq!(fixture.post("/kv/copy/a?copy_to=copy/c", "").await.text(), "OK\n");
    let rename = async |expected| {
        fixture
            .send(
                "POST",
                "/kv/copy/a?rename_to=copy/b&overwrite",
                &[&format!("If-Match: \"{expected}\"")],
                None,
            )
            .await
    };
    rename(written - 1).await.assert_problem(412, "condition_failed");
    let renamed = revision(&rename(written).await);
    assert_eq!(
        without_time(fixture.get_json("/kv/copy/a?history").await["items"][0].take()),
        json!({ "kind": "delete", "revision": renamed })
    );
    let items = &fixture.get_json("/kv?prefix=copy/").await["items"];
    assert_eq!([&items[0]["key"], &items[0]["value"], &items[1]["value"]], ["copy/b", "v", "v"]);
    assert!(
        items[0]["expires_at_ms"].is_u64()
            && items[0]["expires_at_ms"] == items[1]["expires_at_ms"]
    );
}

async fn mistaken_post_is_refused(fixture: &Fixture) {
    fixture.post("/kv/mistake?ttl=1h", "value").await.assert_problem(400, "bad_body");
    fixture.post("/kv?key=mistake&value=v", "").await.assert_problem(405, "method_not_allowed");
    for query in [
        "add",
        "add=1.5",
        "add=1&min=2&max=1",
        "ttl=keep",
        "ttl=1h&min=0",
        "copy_to=a&ttl=1h",
        "add=1&rename_to=a",
        "rename_to=mistake&overwrite",
    ] {
        fixture
            .post(&format!("/kv/mistake?{query}"), "")
            .await
            .assert_problem(400, "bad_parameter");
    }
}
