//! Keys that expire, and leases.

use serde_json::{Value, json};

use crate::harness::process::until;
use crate::http::manual::cases;
use crate::http::manual::fixture::Fixture;

// Each case pairs a quotation from the documentation, usually the start of a table row, with the check for it.
cases! {
    "`PUT /kv/K?ttl=30s` (1 ms to 100 years) stores a value that expires" => key_with_ttl_expires,
    "| `POST /leases?ttl=30s`, or with the body" => lease_is_granted,
    "| `POST /leases/ID/keepalive` |" => keepalive_renews_lease,
    "| `PUT /kv/K?lease=ID`" => key_expires_with_its_lease,
    "| `DELETE /leases/ID` |" => revoking_lease_deletes_its_keys,
    "| `GET /leases` |" => leases_are_listed,
    "| `GET /leases/ID` |" => lease_lists_its_keys,
}

/// Grants a lease and returns its ID.
async fn grant(fixture: &Fixture, ttl: &str) -> String {
    let lease = fixture.post(&format!("/leases?ttl={ttl}"), "").await.json();
    lease["id"].as_str().unwrap().to_owned()
}

async fn key_with_ttl_expires(fixture: &Fixture) {
    assert_eq!(fixture.put("/kv/ttl/long?ttl=1h", "v").await.status, 200);
    let reply = fixture.get("/kv/ttl/long").await;
    let remaining = reply.header("x-conure-ttl").and_then(|remaining| remaining.strip_suffix("ms"));
    assert!((3_000_000..=3_600_000).contains(&remaining.unwrap().parse::<u64>().unwrap()));
    assert!(fixture.get_json("/kv/ttl/long").await["expires_at_ms"].is_u64());
    fixture.store("ttl/long", "for good").await;
    assert_eq!(fixture.get("/kv/ttl/long").await.header("x-conure-ttl"), None);
    assert_eq!(fixture.put("/kv/ttl/short?ttl=1ms", "v").await.status, 200);
    fixture.get_until(404, "/kv/ttl/short").await;
    let history = fixture.get_json("/kv?key=ttl/short&history=true").await;
    assert_eq!(history["items"][0]["kind"], "expire");
    for bad in ["ttl=0s", "ttl=200years", "ttl=30"] {
        fixture.put(&format!("/kv/ttl/bad?{bad}"), "v").await.assert_problem(400, "bad_parameter");
    }
}

async fn lease_is_granted(fixture: &Fixture) {
    let by_query = fixture.post("/leases?ttl=30m", "").await.json();
    let by_body = fixture.post("/leases", r#"{"ttl":"30m"}"#).await.json();
    for lease in [&by_query, &by_body] {
        assert_eq!(lease["ttl_ms"], 1_800_000);
        assert!(lease["expires_at_ms"].is_u64(), "{lease}");
    }
    assert_ne!(by_query["id"], by_body["id"]);
    fixture.post("/leases?ttl=999ms", "").await.assert_problem(400, "bad_parameter");
}

async fn keepalive_renews_lease(fixture: &Fixture) {
    let id = grant(fixture, "1h").await;
    let before = fixture.get_json(&format!("/leases/{id}")).await;
    let renewed = fixture.post(&format!("/leases/{id}/keepalive"), "").await.json();
    assert_eq!((&renewed["id"], &renewed["ttl_ms"]), (&json!(id), &json!(3_600_000)));
    assert!(renewed["expires_at_ms"].as_u64() >= before["expires_at_ms"].as_u64(), "{renewed}");
    let short = grant(fixture, "1s").await;
    until("the lease to expire", async || {
        let gone = fixture.get(&format!("/leases/{short}")).await;
        (gone.status == 404).then_some(())
    })
    .await;
    fixture
        .post(&format!("/leases/{short}/keepalive"), "")
        .await
        .assert_problem(404, "lease_not_found");
}

async fn key_expires_with_its_lease(fixture: &Fixture) {
    // On a busy machine the lease may expire before the put uses it.
    until("a key with a lease", async || {
        let id = grant(fixture, "1s").await;
        let put = fixture.put(&format!("/kv/lease/ends?lease={id}"), "v").await;
        (put.status == 200).then_some(())
    })
    .await;
    fixture.get_until(404, "/kv/lease/ends").await;
    let history = fixture.get_json("/kv?key=lease/ends&history=true").await;
    assert_eq!(history["items"][0]["kind"], "expire");
}

async fn revoking_lease_deletes_its_keys(fixture: &Fixture) {
    let id = grant(fixture, "1h").await;
    for key in ["a", "b"] {
        fixture.put(&format!("/kv/lease/revoked/{key}?lease={id}"), "v").await;
    }
    let get = fixture.get("/kv/lease/revoked/a").await;
    assert_eq!(get.header("x-conure-lease"), Some(&*id));
    assert_eq!(fixture.get_json("/kv/lease/revoked/a").await["lease"], id);
    let reply = fixture.delete(&format!("/leases/{id}")).await;
    assert_eq!((reply.status, &reply.json()["deleted"]), (200, &json!(2)));
    fixture.get("/kv/lease/revoked/a").await.assert_problem(404, "key_not_found");
    fixture.delete(&format!("/leases/{id}")).await.assert_problem(404, "lease_not_found");
}

async fn leases_are_listed(fixture: &Fixture) {
    let mut ids = Vec::new();
    for _ in 0..3 {
        ids.push(grant(fixture, "1h").await);
    }
    let (mut found, mut target) = (Vec::new(), "/leases?limit=2".to_owned());
    loop {
        let page = fixture.get_json(&target).await;
        let items = page["items"].as_array().unwrap();
        assert!(items.len() <= 2);
        found.extend(items.iter().map(|lease| lease["id"].as_str().unwrap().to_owned()));
        let Some(next) = page["next"].as_str() else { break };
        target = format!("/leases?limit=2&cursor={next}");
    }
    assert!(found.is_sorted() && ids.iter().all(|id| found.contains(id)), "{found:?}");
    let stale = fixture.get("/leases?stale=true&max_stale=1h").await;
    assert!(stale.header("x-conure-stale-ms").is_some());
}

async fn lease_lists_its_keys(fixture: &Fixture) {
    let id = grant(fixture, "1h").await;
    for key in ["a", "b", "c"] {
        fixture.put(&format!("/kv/lease/keys/{key}?lease={id}"), "v").await;
    }
    let page = fixture.get_json(&format!("/leases/{id}?limit=2")).await;
    assert_eq!(
        (&page["id"], &page["keys"], &page["ttl_ms"]),
        (&json!(id), &json!(3), &json!(3_600_000))
    );
    assert_eq!(page["items"], json!([{ "key": "lease/keys/a" }, { "key": "lease/keys/b" }]));
    let next = page["next"].as_str().unwrap();
    let rest = fixture.get_json(&format!("/leases/{id}?cursor={next}")).await;
    assert_eq!(
        (&rest["items"], &rest["next"]),
        (&json!([{ "key": "lease/keys/c" }]), &Value::Null)
    );
}
