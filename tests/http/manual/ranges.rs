//! Key ranges: pagination, NDJSON streams, counts, deletes and history.

use serde_json::{Value, json};

use crate::http::manual::cases;
use crate::http::manual::fixture::{Fixture, MAX_SCAN_RESULTS, revision};

// Each case pairs a quotation from the documentation, usually the start of a table row, with the check for it.
cases! {
    "| `contains=TEXT` |" => contains_filters_keys,
    "| `prefix=P` |" => prefix_selects_range,
    "| `start=A`, `end=B` |" => start_and_end_select_range,
    "| `limit=N` |" => limit_bounds_page_size,
    "| `reverse=true` |" => reverse_returns_descending_order,
    "| `keys_only=true` |" => keys_only_omits_values,
    "| `count_only=true` |" => count_only_returns_count,
    "| `usage=true` |" => usage_measures_folders_in_pages,
    "With `limit=N`, a delete removes only" => delete_stops_at_limit,
    "| `delimiter=/` |" => delimiter_groups_common_prefixes,
    "| `cursor=C` |" => cursor_continues_at_same_revision,
    "With `Accept: application/x-ndjson`, the whole range is streamed" => ndjson_streams_whole_range,
    "`DELETE /kv` with `prefix`, `start`, `end` removes a range" => delete_removes_range,
    "| `GET /kv/K?revision=N` |" => key_is_read_at_past_revision,
    "| `GET /kv?prefix=P&revision=N` |" => range_is_read_at_past_revision,
    "| `revision=N` |" => stale_read_honours_revision,
    "| `revision_from=NODE` |" => revision_that_another_member_reported_is_retryable,
    "| `GET /kv?key=K&history=true` |" => history_lists_changes_of_key,
}

/// Returns the keys of a page with `prefix` stripped.
fn keys<'a>(page: &'a Value, prefix: &str) -> Vec<&'a str> {
    let items = page["items"].as_array().unwrap().iter();
    items.map(|item| item["key"].as_str().unwrap().strip_prefix(prefix).unwrap()).collect()
}

/// Stores `keys` under `prefix`, each with itself as its value.
async fn store(fixture: &Fixture, prefix: &str, keys: &[&str]) {
    for key in keys {
        fixture.store(&format!("{prefix}{key}"), key).await;
    }
}

async fn prefix_selects_range(fixture: &Fixture) {
    store(fixture, "prefix/", &["b", "a", "c/d"]).await;
    let reply = fixture.get("/kv?prefix=prefix/").await;
    let page = reply.json();
    assert_eq!(keys(&page, "prefix/"), ["a", "b", "c/d"]);
    assert_eq!((&page["items"][1]["value"], &page["next"]), (&json!("b"), &Value::Null));
    assert_eq!(page["revision"], revision(&reply));
    let all = fixture.get_json("/kv?prefix=").await;
    assert!(all["items"].as_array().is_some_and(|items| items.len() > 3), "all keys");
}

async fn start_and_end_select_range(fixture: &Fixture) {
    store(fixture, "bounds/", &["a", "b", "c", "d"]).await;
    let page = fixture.get_json("/kv?start=bounds/b&end=bounds/d").await;
    assert_eq!(keys(&page, "bounds/"), ["b", "c"]);
    assert_eq!(
        keys(&fixture.get_json("/kv?prefix=bounds/&start=bounds/c").await, "bounds/"),
        ["c", "d"]
    );
    assert_eq!(keys(&fixture.get_json("/kv?prefix=bounds/&end=bounds/b").await, "bounds/"), ["a"]);
}

async fn limit_bounds_page_size(fixture: &Fixture) {
    let puts: Vec<Value> = (0..MAX_SCAN_RESULTS + 10)
        .map(|n| json!({ "op": "put", "key": format!("limit/{n:03}"), "value": "" }))
        .collect();
    fixture.post("/txn", &json!({ "success": puts }).to_string()).await;
    assert_eq!(
        keys(&fixture.get_json("/kv?prefix=limit/&limit=2").await, "limit/"),
        ["000", "001"]
    );
    let capped = fixture.get_json("/kv?prefix=limit/&limit=100000").await;
    assert_eq!(keys(&capped, "limit/").len(), MAX_SCAN_RESULTS, "limits.max_scan_results");
    fixture.get("/kv?prefix=limit/&limit=0").await.assert_problem(400, "bad_parameter");
}

async fn reverse_returns_descending_order(fixture: &Fixture) {
    store(fixture, "reverse/", &["a", "b", "c"]).await;
    let page = fixture.get_json("/kv?prefix=reverse/&reverse=true&limit=2").await;
    assert_eq!(keys(&page, "reverse/"), ["c", "b"]);
}

async fn keys_only_omits_values(fixture: &Fixture) {
    store(fixture, "bare/", &["a"]).await;
    let page = fixture.get_json("/kv?prefix=bare/&keys_only=true").await;
    assert_eq!(
        (&page["items"][0]["version"], &page["items"][0]["value"]),
        (&json!(1), &Value::Null)
    );
}

async fn count_only_returns_count(fixture: &Fixture) {
    store(fixture, "count/", &["a", "b", "c"]).await;
    let count = fixture.get_json("/kv?prefix=count/&count_only=true").await;
    assert_eq!((&count["count"], &count["items"]), (&json!(3), &json!([])));
}

async fn usage_measures_folders_in_pages(fixture: &Fixture) {
    store(fixture, "u/", &["a", "b/1", "b/2/3", "c/1", "d/1"]).await;
    fixture.delete("/kv/u/d/1").await;
    let totals = |page: &Value| json!([page["count"], page["bytes"], page["common_prefixes"]]);
    assert_eq!(totals(&fixture.get_json("/kv?prefix=u/&usage").await), json!([4, 32, []]));
    let cut = fixture.get_json("/kv?prefix=u/&usage&delimiter=/&start=u/b/2&end=u/c&reverse").await;
    assert_eq!(totals(&cut), json!([1, 12, [{ "prefix": "u/b/", "count": 1, "bytes": 12 }]]));
    let first = fixture.get_json("/kv?prefix=u/&usage&delimiter=/&limit=1").await;
    assert_eq!(totals(&first), json!([4, 32, [{ "prefix": "u/b/", "count": 2, "bytes": 20 }]]));
    fixture.delete("/kv?prefix=u/").await;
    let rest = fixture.get_json(&format!("/kv?cursor={}", first["next"].as_str().unwrap())).await;
    assert_eq!(totals(&rest), json!([1, 8, [{ "prefix": "u/c/", "count": 1, "bytes": 8 }]]));
    assert_eq!(rest["next"], Value::Null);
    let past =
        fixture.get_json(&format!("/kv?prefix=u/&usage&revision={}", first["revision"])).await;
    assert_eq!(totals(&past), json!([4, 32, []]));
    fixture.get("/kv?prefix=u/&usage&count_only").await.assert_problem(400, "bad_parameter");
}

async fn delete_stops_at_limit(fixture: &Fixture) {
    store(fixture, "batch/", &["a", "b", "c", "d"]).await;
    fixture.delete("/kv?prefix=batch/&limit=0").await.assert_problem(400, "bad_parameter");
    fixture.delete("/kv?limit=1").await.assert_problem(400, "missing_key");
    for (sequence, more, left) in
        [(1, true, &["c", "d"][..]), (1, true, &["c", "d"]), (2, false, &[])]
    {
        let id = format!("Idempotency-Key: batches:{sequence}");
        let reply = fixture.send("DELETE", "/kv?prefix=batch/&limit=2", &[&id], None).await;
        assert_eq!(
            reply.json(),
            json!({ "deleted": 2, "more": more, "revision": revision(&reply) })
        );
        assert_eq!(keys(&fixture.get_json("/kv?prefix=batch/").await, "batch/"), left);
    }
}

async fn delimiter_groups_common_prefixes(fixture: &Fixture) {
    store(fixture, "dir/", &["a", "b/1", "b/2", "c/1"]).await;
    let page = fixture.get_json("/kv?prefix=dir/&delimiter=/").await;
    assert_eq!(keys(&page, "dir/"), ["a"]);
    assert_eq!(page["common_prefixes"], json!([{ "prefix": "dir/b/" }, { "prefix": "dir/c/" }]));
}

async fn cursor_continues_at_same_revision(fixture: &Fixture) {
    store(fixture, "cursor/", &["a", "b", "c"]).await;
    let first = fixture.get_json("/kv?prefix=cursor/&limit=2").await;
    fixture.delete("/kv/cursor/c").await;
    let next = first["next"].as_str().unwrap();
    let rest = fixture.get_json(&format!("/kv?cursor={next}")).await;
    assert_eq!((keys(&rest, "cursor/"), &rest["next"]), (vec!["c"], &Value::Null));
    assert_eq!(rest["revision"], first["revision"]);
    let other = fixture.get(&format!("/kv?prefix=other&cursor={next}")).await;
    other.assert_problem(400, "bad_parameter");
}

async fn ndjson_streams_whole_range(fixture: &Fixture) {
    let ndjson = ["Accept: application/x-ndjson"];
    let reply = fixture.send("GET", "/kv?prefix=limit/", &ndjson, None).await;
    assert_eq!(reply.header("content-type"), Some("application/x-ndjson"));
    assert_eq!(reply.text().lines().count(), MAX_SCAN_RESULTS + 10);
    assert!(revision(&reply) > 0);
    let limited = fixture.send("GET", "/kv?prefix=limit/&limit=3", &ndjson, None).await;
    assert_eq!(limited.text().lines().count(), 3);
}

async fn delete_removes_range(fixture: &Fixture) {
    store(fixture, "gone/", &["a", "b", "c"]).await;
    let reply = fixture.delete("/kv?prefix=gone/&end=gone/c").await;
    assert_eq!(reply.json(), json!({ "deleted": 2, "revision": revision(&reply) }));
    assert_eq!(reply.header("x-conure-deleted"), Some("2"));
    assert_eq!(keys(&fixture.get_json("/kv?prefix=gone/").await, "gone/"), ["c"]);
}

async fn key_is_read_at_past_revision(fixture: &Fixture) {
    let first = fixture.store("past", "v1").await;
    let second = fixture.store("past", "v2").await;
    let reply = fixture.get(&format!("/kv/past?revision={first}")).await;
    assert_eq!((reply.text(), revision(&reply)), ("v1", first));
    let reply = fixture.get(&format!("/kv?key=past&revision={second}")).await;
    assert_eq!((reply.text(), revision(&reply)), ("v2", second));
    let before = fixture.get(&format!("/kv/past?revision={}", first - 1)).await;
    before.assert_problem(404, "key_not_found");
}

async fn range_is_read_at_past_revision(fixture: &Fixture) {
    store(fixture, "pasts/", &["a", "b"]).await;
    let past_revision = fixture.store("pasts/c", "c").await;
    fixture.delete("/kv?prefix=pasts/").await;
    let page =
        fixture.get_json(&format!("/kv?prefix=pasts/&revision={past_revision}&limit=2")).await;
    assert_eq!(keys(&page, "pasts/"), ["a", "b"]);
    let next = page["next"].as_str().unwrap();
    let rest = fixture.get_json(&format!("/kv?cursor={next}")).await;
    assert_eq!((keys(&rest, "pasts/"), &rest["revision"]), (vec!["c"], &json!(past_revision)));
    let count = fixture
        .get_json(&format!("/kv?prefix=pasts/&revision={past_revision}&count_only=true"))
        .await;
    assert_eq!(count["count"], 3);
}

async fn stale_read_honours_revision(fixture: &Fixture) {
    let first = fixture.store("exact", "v1").await;
    fixture.store("exact", "v2").await;
    let target = format!("/kv/exact?revision={first}&stale=true");
    assert_eq!(fixture.get_until(200, &target).await.text(), "v1");
}

async fn revision_that_another_member_reported_is_retryable(fixture: &Fixture) {
    let written = fixture.store("reported", "v").await;
    let target = |at: u64| format!("/kv/reported?stale=true&revision={at}&revision_from=other");
    assert_eq!(fixture.get_until(200, &target(written)).await.text(), "v");
    fixture.get(&target(written + 1_000_000)).await.assert_problem(503, "too_stale");
}

async fn history_lists_changes_of_key(fixture: &Fixture) {
    let first = fixture.store("history", "v1").await;
    let second = fixture.store("history", "v2").await;
    let third = revision(&fixture.delete("/kv/history").await);
    let history = fixture.get_json("/kv?key=history&history=true&limit=2").await;
    let kinds = |history: &Value| -> Vec<(String, u64)> {
        let items = history["items"].as_array().unwrap().iter();
        let kind = |item: &Value| item["kind"].as_str().unwrap().to_owned();
        items.map(|item| (kind(item), item["revision"].as_u64().unwrap())).collect()
    };
    assert_eq!(kinds(&history), [("delete".to_owned(), third), ("put".to_owned(), second)]);
    let next = history["next"].as_u64().expect("the history should have another page");
    let rest = fixture.get_json(&format!("/kv?key=history&history=true&revision={next}")).await;
    assert_eq!(kinds(&rest), [("put".to_owned(), first)]);
    assert_eq!((&rest["items"][0]["value"], &rest["next"]), (&json!("v1"), &Value::Null));
    assert_eq!((&rest["trimmed"], &rest["oldest_revision"]), (&json!(false), &json!(0)));
    let none = fixture.get_json("/kv?key=history/none&history=true").await;
    assert_eq!(none["items"], json!([]));
}

async fn contains_filters_keys(fixture: &Fixture) {
    for name in ["a17", "b", "c/170", "d1-7", "e17", "f"] {
        fixture.store(&format!("search/{name}"), name).await;
    }
    for (reverse, expected) in [(false, ["a17", "c/170", "e17"]), (true, ["e17", "c/170", "a17"])] {
        let first = fixture
            .get_json(&format!("/kv?prefix=search/&contains=17&limit=2&reverse={reverse}"))
            .await;
        let target = format!("/kv?cursor={}", first["next"].as_str().unwrap());
        let second = fixture.get_json(&target).await;
        let items =
            [&first, &second].into_iter().flat_map(|page| page["items"].as_array().unwrap());
        assert_eq!(items.map(|item| &item["value"]).collect::<Vec<_>>(), expected);
        assert!(second["next"].is_null());
        fixture.get(&format!("{target}&contains=1")).await.assert_problem(400, "bad_parameter");
    }
    for other in ["count_only", "usage", "delimiter=/"] {
        fixture
            .get(&format!("/kv?prefix=&contains=17&{other}"))
            .await
            .assert_problem(400, "bad_parameter");
    }
    fixture.delete("/kv?prefix=search/&contains=17").await.assert_problem(400, "bad_parameter");
}
