//! History: reads of keys and ranges at earlier revisions, the versions of a key, and trimmed revisions.

use serde_json::json;

use crate::http::contract::server::Server;

/// Starts a server on which `k` was put twice, deleted and put again (revisions 2, 3, 5, 6), and `other` was put once
/// (revision 4).
async fn server_with_history() -> Server {
    let server = Server::start();
    server.put("/kv/k", b"one").await;
    server.put("/kv/k", b"two").await;
    server.put("/kv/other", b"").await;
    server.call("DELETE", "/kv/k").await;
    server.put("/kv/k", b"\xff").await;
    server
}

#[actix_web::test]
async fn key_is_read_at_past_revision() {
    let server = server_with_history().await;
    for (revision, value, etag) in [(2, "one", "\"2\""), (3, "two", "\"3\""), (4, "two", "\"3\"")] {
        let get = server.get(&format!("/kv/k?revision={revision}")).await;
        assert_eq!((get.status, get.text()), (200, value));
        assert_eq!(get.header("etag"), Some(etag));
        assert_eq!(get.header("x-conure-revision"), Some(&*revision.to_string()));
    }
    for revision in [0, 1, 5] {
        let get = server.get(&format!("/kv?key=k&revision={revision}")).await;
        get.assert_problem(404, "key_not_found");
    }
    assert_eq!(server.get("/kv/k?revision=6").await.body, b"\xff");
    let condition = server.request("GET", "/kv/k?revision=3", &["If-None-Match: \"3\""], None);
    assert_eq!(condition.await.status, 304);
}

#[actix_web::test]
async fn range_is_paginated_at_past_revision() {
    let server = server_with_history().await;
    let keys = |page: &serde_json::Value| -> Vec<String> {
        let items = page["items"].as_array().unwrap();
        items.iter().map(|item| item["key"].as_str().unwrap().to_owned()).collect()
    };
    let page = server.get("/kv?prefix=&revision=5").await.json();
    assert_eq!((keys(&page), &page["revision"]), (vec!["other".to_owned()], &json!(5)));
    let page = server.get("/kv?prefix=&revision=4&limit=1").await.json();
    assert_eq!((keys(&page), &page["items"][0]["value"]), (vec!["k".to_owned()], &json!("two")));
    let next = page["next"].as_str().unwrap();
    let rest = server.get(&format!("/kv?cursor={next}")).await.json();
    assert_eq!((keys(&rest), &rest["revision"]), (vec!["other".to_owned()], &json!(4)));
    let with_parameters = server.get(&format!("/kv?prefix=&cursor={next}&revision=4")).await;
    assert_eq!(with_parameters.status, 200);
    let other = server.get(&format!("/kv?cursor={next}&revision=3")).await;
    other.assert_problem(400, "bad_parameter");
    let count = server.get("/kv?prefix=&revision=4&count_only=true").await.json();
    assert_eq!((&count["count"], &count["revision"]), (&json!(2), &json!(4)));
}

#[actix_web::test]
async fn revision_of_another_member_can_be_retried_until_it_is_reached() {
    let server = server_with_history().await;
    let target = "/kv/k?stale=true&revision=7&revision_from=other";
    let behind = server.get(target).await.assert_problem(503, "too_stale");
    assert_eq!((&behind["revision"], &behind["retryable"]), (&json!(6), &json!(true)));
    server.put("/kv/k", b"seven").await;
    assert_eq!(server.get(target).await.text(), "seven");
    server.get("/kv/k?revision_from=other").await.assert_problem(400, "bad_parameter");
}

#[actix_web::test]
async fn trimmed_and_future_revisions_are_refused() {
    let server = server_with_history().await;
    let future = server.get("/kv/k?revision=7").await.assert_problem(400, "revision_in_future");
    assert_eq!(future["revision"], 6);
    *server.fake.oldest.lock().unwrap() = 4;
    for target in ["/kv/k?revision=3", "/kv?prefix=&revision=3", "/kv?key=k&history=1&revision=3"] {
        let problem = server.get(target).await.assert_problem(410, "revision_trimmed");
        assert_eq!((&problem["oldest_revision"], &problem["revision"]), (&json!(4), &json!(6)));
    }
    assert_eq!(server.get("/kv/k?revision=4").await.text(), "two");
    for refused in ["-1", "+1", "", "x", "18446744073709551616"] {
        let get = server.get(&format!("/kv/k?revision={refused}")).await;
        get.assert_problem(400, "bad_parameter");
    }
}

#[actix_web::test]
async fn history_lists_versions_newest_first() {
    let server = server_with_history().await;
    let all = json!([
        { "kind": "put", "revision": 6, "value_base64": "/w==", "create_revision": 6, "version": 1 },
        { "kind": "delete", "revision": 5 },
        { "kind": "put", "revision": 3, "value": "two", "create_revision": 2, "version": 2 },
        { "kind": "put", "revision": 2, "value": "one", "create_revision": 2, "version": 1 },
    ]);
    let history = server.get("/kv?key=k&history=true").await;
    assert_eq!(history.header("x-conure-revision"), Some("6"));
    assert_eq!(
        history.json(),
        json!({ "items": all, "next": null, "trimmed": false, "oldest_revision": 0, "revision": 6 })
    );
    let missing = server.get("/kv/nothing?history=true").await.json();
    assert_eq!((&missing["items"], &missing["trimmed"]), (&json!([]), &json!(false)));
    server.get("/kv/k?limit=2").await.assert_problem(400, "bad_parameter");
}

#[actix_web::test]
async fn history_is_paginated_and_reports_trimming() {
    let server = server_with_history().await;
    let revisions = |page: &serde_json::Value| -> Vec<u64> {
        page["items"]
            .as_array()
            .unwrap()
            .iter()
            .map(|item| item["revision"].as_u64().unwrap())
            .collect()
    };
    let first = server.get("/kv/k?history=true&limit=2").await.json();
    assert_eq!((revisions(&first), &first["next"]), (vec![6, 5], &json!(4)));
    // The next page is the same request at revision `next`.
    let rest = server.get("/kv/k?history=true&limit=2&revision=4").await.json();
    assert_eq!((revisions(&rest), &rest["next"]), (vec![3, 2], &json!(null)));
    *server.fake.oldest.lock().unwrap() = 4;
    let trimmed = server.get("/kv/k?history=true").await.json();
    assert_eq!((revisions(&trimmed), &trimmed["trimmed"]), (vec![6, 5], &json!(true)));
    assert_eq!(trimmed["oldest_revision"], 4);
}
