//! Single-key operations: values, read options and conditional writes.

use serde_json::json;

use crate::harness::process::until;
use crate::http::manual::cases;
use crate::http::manual::fixture::{Fixture, revision, without_time};

// Each case pairs a quotation from the documentation, usually the start of a table row, with the check for it.
cases! {
    "| `PUT /kv/K` with a body" => put_accepts_body_or_query_value,
    "| `GET /kv/K` |" => get_returns_exact_bytes,
    "| `HEAD /kv/K` |" => head_matches_get_without_body,
    "| `DELETE /kv/K` |" => delete_reports_whether_key_existed,
    "Bytes are percent-decoded once and never normalized" => keys_are_bytes,
    "Unknown and repeated parameters are refused with 400" => parameters_are_strict,
    "With `Accept: application/json`, responses include metadata" => json_responses_include_metadata,
    "| `stale=true` |" => stale_read_reports_its_age,
    "| `max_stale=500ms` |" => max_stale_requires_stale_read,
    "| `consistency=lease` |" => lease_reads_require_clock_drift_bound,
    "| `redirect=true` |" => redirect_points_to_leader,
    "| `If-Match: \"7\"` |" => if_match_requires_current_revision,
    "| `If-Match: *` |" => if_match_star_requires_existing_key,
    "| `If-None-Match: *` |" => if_none_match_star_requires_absent_key,
    "| `If-None-Match: \"7\"` |" => if_none_match_with_current_etag_gets_304,
    "| any other ASCII text" => opaque_keys_are_retried_in_any_order,
    "| `<client>:<sequence>`, as the libraries send it" => retried_write_is_applied_once,
}

async fn put_accepts_body_or_query_value(fixture: &Fixture) {
    let by_body = fixture.put("/kv/put/a", "one").await;
    assert_eq!((by_body.status, by_body.text()), (200, "OK\n"));
    let tag = format!("\"{}\"", revision(&by_body));
    assert_eq!(by_body.header("etag"), Some(&*tag));
    let by_query = fixture.send("PUT", "/kv?key=put/b&value=two", &[], None).await;
    assert_eq!((by_query.status, revision(&by_query)), (200, revision(&by_body) + 1));
    fixture.put("/kv?key=put/c&value=query", "body").await;
    assert_eq!(
        fixture.get("/kv/put/c").await.text(),
        "body",
        "the body takes precedence over the query"
    );
    fixture.put("/kv/put/d", "").await;
    assert_eq!(fixture.get("/kv/put/d").await.text(), "", "an empty value is valid");
    fixture.send("PUT", "/kv/put/e", &[], None).await.assert_problem(400, "bad_body");
}

async fn get_returns_exact_bytes(fixture: &Fixture) {
    let bytes: Vec<u8> = (0..=255).collect();
    let put = fixture.send("PUT", "/kv/get", &[], Some(&bytes)).await;
    let later = fixture.store("get/other", "v").await;
    let get = fixture.get("/kv?key=get").await;
    assert_eq!((get.status, &get.body), (200, &bytes));
    assert_eq!(get.header("content-type"), Some("application/octet-stream"));
    assert_eq!(get.header("etag"), put.header("etag"));
    assert!(revision(&get) >= later, "the header should give the store's revision, not the key's");
    fixture.get("/kv/get/none").await.assert_problem(404, "key_not_found");
}

async fn head_matches_get_without_body(fixture: &Fixture) {
    fixture.store("head", "four").await;
    let (get, head) =
        (fixture.get("/kv/head").await, fixture.send("HEAD", "/kv/head", &[], None).await);
    assert_eq!((head.status, head.body.len()), (200, 0));
    for name in ["etag", "content-length", "content-type"] {
        assert_eq!(head.header(name), get.header(name), "{name}");
    }
}

async fn delete_reports_whether_key_existed(fixture: &Fixture) {
    fixture.store("delete", "v").await;
    for deleted in ["1", "0"] {
        let reply = fixture.delete("/kv/delete").await;
        assert_eq!((reply.status, reply.text()), (200, "OK\n"));
        assert_eq!(reply.header("x-conure-deleted"), Some(deleted));
    }
    fixture.get("/kv/delete").await.assert_problem(404, "key_not_found");
}

async fn keys_are_bytes(fixture: &Fixture) {
    for (path, query) in [
        ("bytes/../x", "bytes/../x"),
        ("bytes//%2Fy", "bytes%2F%2f/y"),
        ("bytes/%00%FF", "bytes/%00%ff"),
        ("bytes/a+b", "bytes/a%2Bb"),
        ("bytes/a%20b%23", "bytes/a%20b%23"),
    ] {
        fixture.store(path, path).await;
        assert_eq!(fixture.get(&format!("/kv?key={query}")).await.text(), path);
    }
    assert_eq!(fixture.get("/kv?key=bytes/a+b%23").await.text(), "bytes/a%20b%23");
    fixture.get("/kv/bytes/a%20%2Bb").await.assert_problem(404, "key_not_found");
}

async fn parameters_are_strict(fixture: &Fixture) {
    fixture.store("strict", "v").await;
    for target in ["/kv/strict?stale=ture", "/kv/strict?sale=true", "/kv?key=strict&key=strict"] {
        fixture.get(target).await.assert_problem(400, "bad_parameter");
    }
    for on in ["stale", "stale=true", "stale=1"] {
        let reply = fixture.get_until(200, &format!("/kv/strict?{on}")).await;
        assert!(reply.header("x-conure-stale-ms").is_some(), "{on}");
    }
    for off in ["stale=false", "stale=0"] {
        let reply = fixture.get(&format!("/kv/strict?{off}")).await;
        assert_eq!(reply.header("x-conure-stale-ms"), None, "{off}");
    }
}

async fn json_responses_include_metadata(fixture: &Fixture) {
    let accept = ["Accept: application/json"];
    let put = fixture.send("PUT", "/kv/json", &accept, Some(b"v1")).await;
    let first = revision(&put);
    let written = json!({ "create_revision": first, "revision": first, "version": 1 });
    assert_eq!(put.json(), written);
    let second = fixture.store("json", "v2").await;
    let record = json!({
        "key": "json", "value": "v2", "mod_revision": second, "create_revision": first, "version": 2
    });
    assert_eq!(without_time(fixture.get_json("/kv/json").await), record);
    fixture.send("PUT", "/kv/json%ff", &[], Some(b"\xff")).await;
    let record = fixture.get_json("/kv/json%ff").await;
    assert_eq!(
        (&record["key_base64"], &record["value_base64"]),
        (&json!("anNvbv8="), &json!("/w=="))
    );
    let mixed = ["Accept: application/json, text/plain, */*"];
    assert_eq!(fixture.send("GET", "/kv/json", &mixed, None).await.text(), "v2");
    let deleted = fixture.send("DELETE", "/kv/json", &accept, None).await.json();
    assert_eq!(deleted["deleted"], 1);
}

async fn stale_read_reports_its_age(fixture: &Fixture) {
    fixture.store("stale", "v").await;
    let reply = fixture.get_until(200, "/kv/stale?stale=true").await;
    assert_eq!(reply.text(), "v");
    let age_ms = reply.header("x-conure-stale-ms").unwrap().parse::<u64>();
    assert!(age_ms.is_ok(), "{reply:?}");
}

async fn max_stale_requires_stale_read(fixture: &Fixture) {
    fixture.store("bounded", "v").await;
    let reply = fixture.get_until(200, "/kv/bounded?stale=true&max_stale=1h").await;
    assert_eq!(reply.text(), "v");
    let without_stale = fixture.get("/kv/bounded?max_stale=1h").await;
    without_stale.assert_problem(400, "bad_parameter");
}

async fn lease_reads_require_clock_drift_bound(fixture: &Fixture) {
    fixture.store("ordered", "v").await;
    assert_eq!(fixture.get("/kv/ordered?consistency=linearizable").await.text(), "v");
    fixture.get("/kv/ordered?consistency=lease").await.assert_problem(400, "bad_parameter");
}

async fn redirect_points_to_leader(fixture: &Fixture) {
    fixture.store("redirect", "v").await;
    for (method, target) in [
        ("GET", "/kv/redirect?redirect=true"),
        ("PUT", "/kv/redirect?redirect&value=w"),
        ("DELETE", "/kv?key=redirect/none&redirect=1"),
        ("GET", "/kv?prefix=redirect&redirect=true"),
    ] {
        let reply = fixture.send(method, target, &[], None).await;
        if fixture.is_single_node() {
            assert_eq!(
                reply.status, 200,
                "{method} {target}: the leader should serve it without a redirect"
            );
            continue;
        }
        let problem = reply.assert_problem(307, "not_leader");
        let location = format!("{}{target}", fixture.leader().url());
        assert_eq!(reply.header("location"), Some(&*location));
        assert_eq!(problem["leader_http"], fixture.leader().url());
        assert_eq!(problem["leader"], fixture.leader().raft_addr());
    }
}

async fn if_match_requires_current_revision(fixture: &Fixture) {
    let first = fixture.store("match", "v1").await;
    let (current, outdated) = (format!("If-Match: \"{first}\""), "If-Match: \"1\"");
    assert_eq!(fixture.send("GET", "/kv/match", &[&current], None).await.status, 200);
    fixture
        .send("GET", "/kv/match", &[outdated], None)
        .await
        .assert_problem(412, "condition_failed");
    let refused = fixture.send("PUT", "/kv/match", &[outdated], Some(b"v2")).await;
    let problem = refused.assert_problem(412, "condition_failed");
    assert_eq!((&problem["current_revision"], &problem["applied"]), (&json!(first), &json!("no")));
    assert_eq!(fixture.send("PUT", "/kv/match", &[&current], Some(b"v2")).await.status, 200);
    fixture
        .send("DELETE", "/kv/match", &[&current], None)
        .await
        .assert_problem(412, "condition_failed");
    assert_eq!(fixture.get("/kv/match").await.text(), "v2");
    fixture
        .send("GET", "/kv/match/none", &[&current], None)
        .await
        .assert_problem(404, "key_not_found");
}

async fn if_match_star_requires_existing_key(fixture: &Fixture) {
    let if_match_any = ["If-Match: *"];
    for (method, body) in [("PUT", Some(&b"v"[..])), ("DELETE", None)] {
        fixture
            .send(method, "/kv/present", &if_match_any, body)
            .await
            .assert_problem(412, "condition_failed");
    }
    fixture
        .send("GET", "/kv/present", &if_match_any, None)
        .await
        .assert_problem(404, "key_not_found");
    fixture.store("present", "v").await;
    for (method, body) in [("GET", None), ("PUT", Some(&b"v"[..])), ("DELETE", None)] {
        assert_eq!(
            fixture.send(method, "/kv/present", &if_match_any, body).await.status,
            200,
            "{method}"
        );
    }
}

async fn if_none_match_star_requires_absent_key(fixture: &Fixture) {
    let if_none_match_any = ["If-None-Match: *"];
    assert_eq!(
        fixture.send("PUT", "/kv/absent", &if_none_match_any, Some(b"v1")).await.status,
        200
    );
    fixture
        .send("PUT", "/kv/absent", &if_none_match_any, Some(b"v2"))
        .await
        .assert_problem(412, "condition_failed");
    fixture
        .send("DELETE", "/kv/absent", &if_none_match_any, None)
        .await
        .assert_problem(412, "condition_failed");
    assert_eq!(fixture.send("GET", "/kv/absent", &if_none_match_any, None).await.status, 304);
}

async fn if_none_match_with_current_etag_gets_304(fixture: &Fixture) {
    let first = fixture.store("known", "v").await;
    let if_none_match = format!("If-None-Match: \"{first}\"");
    let reply = fixture.send("GET", "/kv/known", &[&if_none_match], None).await;
    assert_eq!((reply.status, reply.body.len()), (304, 0));
    let accept = "Accept: application/json";
    let json = fixture.send("GET", "/kv/known", &[&if_none_match, accept], None).await;
    assert_eq!((json.status, json.header("etag")), (200, Some(&*format!("\"{first}-json\""))));
    let if_none_match_json = format!("If-None-Match: \"{first}-json\"");
    assert_eq!(
        fixture.send("GET", "/kv/known", &[&if_none_match_json, accept], None).await.status,
        304
    );
    fixture
        .send("PUT", "/kv/known", &[&if_none_match], Some(b"v"))
        .await
        .assert_problem(400, "bad_parameter");
    fixture.store("known", "w").await;
    assert_eq!(fixture.send("GET", "/kv/known", &[&if_none_match], None).await.text(), "w");
}

async fn retried_write_is_applied_once(fixture: &Fixture) {
    let key = ["Idempotency-Key: api-put:1", "Accept: application/json"];
    let first = fixture.send("PUT", "/kv/retried", &key, Some(b"v")).await.json();
    fixture.store("retried", "w").await;
    assert_eq!(fixture.send("PUT", "/kv/retried", &key, Some(b"v")).await.json(), first);
    assert_eq!(fixture.get("/kv/retried").await.text(), "w");
    let key = ["Idempotency-Key: api-delete:1"];
    for _ in 0..2 {
        let deleted = fixture.send("DELETE", "/kv/retried", &key, None).await;
        assert_eq!(deleted.header("x-conure-deleted"), Some("1"));
    }
    let txn = br#"{"success":[{"op":"put","key":"retried","value":"t"}]}"#;
    let key = ["Idempotency-Key: api-txn:1"];
    let first = fixture.send("POST", "/txn", &key, Some(txn)).await.json();
    assert_eq!(fixture.send("POST", "/txn", &key, Some(txn)).await.json(), first);
    let key = ["Idempotency-Key: api-lease:1"];
    let first = fixture.send("POST", "/leases?ttl=1h", &key, None).await.json();
    assert_eq!(fixture.send("POST", "/leases?ttl=1h", &key, None).await.json(), first);
    // A follower that forwarded the write applies it a little later.
    until("the write to be applied locally", async || {
        let reply = fixture.get("/kv/retried?stale=true").await;
        (reply.status == 200 && reply.text() == "t").then_some(())
    })
    .await;
}

async fn opaque_keys_are_retried_in_any_order(fixture: &Fixture) {
    let add = async |key: &str, delta: u8| {
        let header = format!("Idempotency-Key: {key}");
        fixture.send("POST", &format!("/kv/opaque?add={delta}"), &[&header], None).await
    };
    let uuid = "0b6f3c52-7d1e-4a90-9c35-2f8e61d4a7b3";
    let writes = [(uuid, "1"), ("\"order:9\"", "2"), ("\"order:8\"", "3"), ("order 7", "4")];
    for (key, sum) in writes.into_iter().chain(writes).chain([(&*format!("\"{uuid}\""), "1")]) {
        assert_eq!(add(key, 1).await.text(), sum, "{key}");
    }
    add(uuid, 2).await.assert_problem(409, "key_reused");
    assert_eq!(fixture.get("/kv/opaque").await.text(), "4");
}
