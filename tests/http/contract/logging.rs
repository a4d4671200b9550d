//! Request IDs and logging.

use conuredb::http::HttpOptions;
use serde_json::json;

use crate::http::contract::server::Server;

#[actix_web::test]
async fn request_id_is_returned_and_forwarded_to_node() {
    let options = HttpOptions { request_id_base: 0xabc, ..HttpOptions::default() };
    let server = Server::with_options(options);
    let request_id = async |method, target, header| {
        let body = (method == "PUT").then_some(&b"v"[..]);
        let reply = server.request(method, target, &[header], body).await;
        reply.header("x-request-id").unwrap().to_owned()
    };
    assert_eq!(request_id("PUT", "/kv/k", "X-Request-Id: order-7/1").await, "order-7/1");
    assert_eq!(request_id("GET", "/livez", "X-Other: x").await, "0000000000000abc-1");
    assert_eq!(
        request_id("DELETE", "/kv/k", "X-Request-Id: two words").await,
        "0000000000000abc-2"
    );
    let traces: Vec<Option<String>> = {
        let writes = server.fake.writes.lock().unwrap();
        writes.iter().map(|write| write.trace.as_deref().map(str::to_owned)).collect()
    };
    assert_eq!(traces, [Some("order-7/1".to_owned()), Some("0000000000000abc-2".to_owned())]);

    let join = r#"{"ID":"node2","RaftAddr":"h:1"}"#.as_bytes();
    server.request("POST", "/join", &["X-Request-Id: j"], Some(join)).await;
    assert_eq!(server.fake.joins.lock().unwrap()[0].trace.as_deref(), Some("j"));

    for (target, status) in [("/kv/none", 404), ("/nowhere", 404), ("/kv?kye=a", 400)] {
        let reply = server.request("GET", target, &["X-Request-Id: r-9"], None).await;
        assert_eq!((reply.status, reply.header("x-request-id")), (status, Some("r-9")));
        assert_eq!(reply.json()["request_id"], "r-9", "{target}");
    }
}

#[actix_web::test]
async fn log_level_can_be_read_and_changed() {
    let server = Server::start();
    assert_eq!(server.get("/log-level").await.text(), "info\n");
    let put = async |body: &str| server.put("/log-level", body.as_bytes()).await;
    assert_eq!(put("warn,conuredb::http=debug\n").await.text(), "warn,conuredb::http=debug\n");
    put(r#"{"filter":"debug"}"#).await;
    let accept = ["Accept: application/json"];
    let reply = server.request("GET", "/log-level", &accept, None).await;
    assert_eq!(reply.json(), json!({ "filter": "debug" }));

    for (bad, expected) in [
        ("inof", "unknown log level \"inof\" at byte 0"),
        ("info,conuredb::http=loud", "unknown log level \"loud\" at byte 20"),
        ("", "empty"),
        ("info/a/b", "second / at byte 6"),
        (r#"{"filter":7}"#, "string"),
        (r#"{"level":"info"}"#, "filter"),
        ("{", "EOF"),
    ] {
        let problem = put(bad).await.assert_problem(400, "bad_body");
        assert!(problem["detail"].as_str().unwrap().contains(expected), "{bad}: {problem}");
    }
    server.put("/log-level", b"\xff").await.assert_problem(400, "bad_body");
    server.put("/log-level", &vec![b'a'; 40_000]).await.assert_problem(413, "value_too_large");
    assert_eq!(
        server.get("/log-level").await.text(),
        "debug\n",
        "an invalid filter must change nothing"
    );
    server.get("/log-level?filter=info").await.assert_problem(400, "bad_parameter");
}

#[actix_web::test]
async fn slow_requests_are_counted_unless_disabled() {
    for (limit_ns, slow) in [(1, 2), (0, 0)] {
        let slow_request = std::time::Duration::from_nanos(limit_ns);
        let server = Server::with_options(HttpOptions { slow_request, ..HttpOptions::default() });
        server.put("/kv/k", b"v").await;
        server.get("/kv/none").await;
        assert_eq!(server.metrics.http_slow_requests.get(), slow);
    }
}
