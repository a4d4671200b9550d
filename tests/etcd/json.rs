//! The JSON gateway: etcd's calls as JSON over HTTP.

use bytes::Bytes;
use conure_harness::{DEFAULT_TIMEOUT, until};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http2::handshake;
use hyper_util::rt::{TokioExecutor, TokioIo};
use reqwest::{Client as Http, Method, StatusCode};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tonic::Code;

use crate::etcd::client::{code_and_message, get};
use crate::etcd::node::start_node;
use crate::etcd::server::Server;

/// A gateway client that imitates `curl -d`, which declares its body as form data.
pub struct Gateway {
    http: Http,
    url: String,
    pub headers: Vec<(&'static str, String)>,
}

impl Gateway {
    pub fn new(address: &str) -> Gateway {
        let http = conure_harness::http().build().unwrap();
        Gateway { http, url: format!("http://{address}"), headers: Vec::new() }
    }

    pub async fn post_text(
        &self,
        path: &str,
        body: impl Into<reqwest::Body>,
    ) -> (StatusCode, String) {
        let mut request = self.http.post(format!("{}{path}", self.url)).body(body);
        request = request.header("content-type", "application/x-www-form-urlencoded");
        for (name, value) in &self.headers {
            request = request.header(*name, value);
        }
        let reply = request.send().await.unwrap();
        (reply.status(), reply.text().await.expect("read failed"))
    }

    pub async fn post_json(&self, path: &str, body: Value) -> Value {
        let (status, response_body) = self.post_text(path, body.to_string()).await;
        assert_eq!(status, 200, "{path} {body}: {response_body}");
        serde_json::from_str(&response_body)
            .unwrap_or_else(|_| panic!("{path} {body}: {response_body}"))
    }

    pub async fn assert_fails(
        &self,
        path: &str,
        body: &str,
        status: u16,
        code: i32,
        message: &str,
    ) {
        let (actual_status, response_body) = self.post_text(path, body.to_owned()).await;
        let error = json!({ "error": message, "message": message, "code": code });
        assert_eq!(actual_status, status, "{path} {body}: {response_body}");
        assert_eq!(
            serde_json::from_str::<Value>(&response_body).expect(&response_body),
            error,
            "{path} {body}"
        );
    }
}

#[tokio::test]
async fn json_calls_match_grpc_as_etcd() {
    let server = Server::start().await;
    let gateway = Gateway::new(&server.address());
    let put = gateway.post_json("/v3/kv/put", json!({ "key": "ai9h", "value": "MQ==" })).await;
    let header = put["header"].as_object().unwrap();
    let is_number =
        |name: &str| header[name].as_str().is_some_and(|value| value.parse::<u64>().is_ok());
    assert!(["cluster_id", "member_id", "revision", "raft_term"].into_iter().all(is_number));
    assert_eq!(header.len(), 4, "{put}");

    let kv = server.client().await.get("j/a").await.expect("the key exists");
    assert_eq!((&kv.value[..], kv.mod_revision.to_string()), (&b"1"[..], revision(&put)));
    let response = gateway.post_json("/v3/kv/range", json!({ "key": "ai9h" })).await;
    let expected = json!([{
        "key": "ai9h", "create_revision": kv.create_revision.to_string(),
        "mod_revision": revision(&put), "version": kv.version.to_string(), "value": "MQ==",
    }]);
    assert_eq!((&response["kvs"], &response["count"]), (&expected, &json!("1")));

    for api_version in ["v3", "v3beta"] {
        let none = gateway
            .post_json(&format!("/{api_version}/kv/range"), json!({ "key": "bm9uZQ==" }))
            .await;
        let names = Vec::from_iter(none.as_object().unwrap().keys());
        assert_eq!(names, ["header"], "empty fields must be omitted");
    }
    let deleted = json!({ "key": "ai8=", "rangeEnd": "ajA=", "prevKv": true, "new": 1 });
    let deleted = gateway.post_json("/v3/kv/deleterange", deleted).await;
    assert_eq!((&deleted["deleted"], &deleted["prev_kvs"]), (&json!("1"), &expected));
}

fn revision(reply: &Value) -> String {
    reply["header"]["revision"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn json_errors_have_status_code_and_text_as_etcd() {
    let server = Server::start().await;
    let gateway = Gateway::new(&server.address());
    let no_key = "etcdserver: key is not provided";
    for body in ["{}", "", r#"{"key":""}"#] {
        gateway.assert_fails("/v3/kv/range", body, 400, 3, no_key).await;
    }
    let future = "etcdserver: mvcc: required revision is a future revision";
    let body = r#"{"key":"YQ==","revision":"999999999"}"#;
    gateway.assert_fails("/v3/kv/range", body, 400, 11, future).await;
    let no_lease = "etcdserver: requested lease not found";
    gateway.assert_fails("/v3/kv/put", r#"{"key":"YQ==","lease":4660}"#, 404, 5, no_lease).await;
    for body in [r#"{"key":"%"}"#, r#"{"key":"YQ==","sort_order":"DOWN"}"#, "{"] {
        let (status, response_body) = gateway.post_text("/v3/kv/range", body).await;
        let error: Value = serde_json::from_str(&response_body).expect(&response_body);
        assert_eq!((status.as_u16(), &error["code"]), (400, &json!(3)), "{body}: {response_body}");
    }
}

#[tokio::test]
async fn json_keepalive_responds_on_one_line_as_etcd() {
    let server = Server::start().await;
    let gateway = Gateway::new(&server.address());
    let (status, text) = gateway.post_text("/v3/lease/keepalive", r#"{"ID":"4660"}"#).await;
    let response: Value = serde_json::from_str(&text).expect(&text);
    assert_eq!((status.as_u16(), &response["result"]["ID"]), (200, &json!("4660")));
    assert!(response["result"].get("TTL").is_none(), "a missing lease has no TTL: {text}");
    assert!(text.ends_with("}\n") && text.lines().count() == 1, "{text:?}");
}

#[tokio::test]
async fn json_works_over_http2() {
    let server = Server::start().await;
    let address = server.address();
    let stream = TcpStream::connect(&address).await.unwrap();
    let connected = handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
    let (mut requests, connection) = connected.unwrap();
    tokio::spawn(connection);
    let request = http::Request::post(format!("http://{address}/v3/kv/range"));
    let body = Bytes::from(r#"{"key":"bm9uZQ=="}"#);
    let request = request.body(Full::new(body)).unwrap();
    let reply = requests.send_request(request).await.unwrap();
    let text = reply.into_body().collect().await.unwrap().to_bytes();
    let response: Value = serde_json::from_slice(&text).expect("JSON");
    assert!(response["header"]["revision"].is_string(), "{response}");
}

#[tokio::test]
async fn json_values_have_same_size_limit() {
    let node = start_node("node1", &[]).await;
    let gateway = Gateway::new(&node.etcd_addr().unwrap());
    // 8 MiB + 1 is a multiple of 3, so a value of that size, one byte above the limit, encodes to base64 without
    // padding.
    let large = "A".repeat(((8 << 20) + 1) / 3 * 4);
    let put = |value: &str| format!(r#"{{"key":"YQ==","value":"{value}"}}"#);
    let too_large = "etcdserver: request is too large";
    for value in [&large, &large.repeat(2)] {
        gateway.assert_fails("/v3/kv/put", &put(value), 400, 3, too_large).await;
    }
    let largest = &large[4..];
    assert_eq!(gateway.post_text("/v3/kv/put", put(largest)).await.0, 200);
    let response = gateway.post_json("/v3/kv/range", json!({ "key": "YQ==" })).await;
    assert!(response["kvs"][0]["value"] == largest, "the value changed");
}

/// Any web page can make a browser send JSON to any address by declaring it as text, so the node must check the origin.
#[tokio::test]
async fn cross_origin_requests_are_refused() {
    let node = start_node("node1", &[]).await;
    let address = node.etcd_addr().unwrap();
    let mut gateway = Gateway::new(&address);
    let put = json!({ "key": "YQ==" });
    for (name, value) in [
        ("origin", "http://evil.example.com"),
        ("origin", "null"),
        ("sec-fetch-site", "cross-site"),
    ] {
        gateway.headers = vec![(name, value.to_owned())];
        let (status, text) = gateway.post_text("/v3/kv/put", put.to_string()).await;
        assert_eq!(status, 403, "{name}: {value}: {text}");
        assert!(text.contains(r#""code":7"#), "{text}");
    }
    let mut client = crate::etcd::client::Client::connect(&address).await;
    client.metadata = vec![("origin", "https://evil.example.com".to_owned())];
    assert_eq!(code_and_message(client.try_range(get("a")).await).0, Code::PermissionDenied);
    client.metadata.clear();
    assert_eq!(client.get("a").await, None, "nothing was written");
    gateway.headers = vec![("host", "localhost:2379".to_owned())];
    gateway.post_json("/v3/kv/put", put).await;
}

#[tokio::test]
async fn programs_may_name_any_host_but_rebinding_pages_may_not() {
    let node = start_node("node1", &[]).await;
    let http = conure_harness::http().build().unwrap();
    let url = |path| format!("http://{}{path}", node.etcd_addr().unwrap());
    let put = || http.post(url("/v3/kv/put")).body(r#"{"key":"YQ=="}"#);
    for (request, status) in [
        (put(), 200),
        (http.get(url("/version")), 200),
        (http.get(url("/health")), 200),
        (put().header("origin", "http://etcd.example.com"), 403),
        (http.get(url("/v3/kv/range")), 403),
        (http.get(url("/metrics")), 403),
        (http.get(url("/cluster/health")), 403),
        (http.get(url("/cluster/top")), 403),
    ] {
        let response = request.header("host", "etcd.example.com").send().await.unwrap();
        assert_eq!(response.status(), status, "{}", response.url());
    }
}

#[tokio::test]
async fn invalid_json_is_refused_with_position() {
    let node = start_node("node1", &[]).await;
    let gateway = Gateway::new(&node.etcd_addr().unwrap());
    for (body, expected) in [
        ("key=a", "the body is not valid JSON: expected value at line 1 column 1"),
        (r#"{"key":"%"}"#, "key is not valid base64 at line 1 column 11"),
    ] {
        gateway.assert_fails("/v3/kv/range", body, 400, 3, expected).await;
    }
}

#[tokio::test]
async fn unknown_json_route_is_not_found() {
    let node = start_node("node1", &[]).await;
    let gateway = Gateway::new(&node.etcd_addr().unwrap());
    let (status, text) = gateway.post_text("/v3/kv/nothing", "{}").await;
    assert_eq!(status, 404, "{text}");
    assert!(text.contains("/v3/kv/nothing") && text.contains("docs/ETCD.md"), "{text}");
    let reply = gateway.http.get(format!("{}/v3/kv/range", gateway.url)).send().await;
    assert_eq!(reply.unwrap().status(), 501);
}

#[tokio::test]
async fn json_watch_streams_lines_as_etcd() {
    let server = Server::start().await;
    let http = conure_harness::http().build().unwrap();
    let watch = http.post(format!("http://{}/v3/watch", server.address()));
    let watch = watch.body(r#"{"create_request":{"key":"bGluZXM="}}"#).send().await;
    let mut watch = watch.unwrap();
    let mut next = async || {
        let mut line = Vec::new();
        while !line.ends_with(b"\n") {
            line.extend(watch.chunk().await.unwrap().unwrap());
        }
        serde_json::from_slice::<Value>(&line).expect("JSON")["result"].take()
    };
    assert_eq!(next().await["created"], true);
    let put = json!({ "key": "bGluZXM=", "value": "dg==" });
    Gateway::new(&server.address()).post_json("/v3/kv/put", put).await;
    assert_eq!(next().await["events"][0]["kv"]["value"], "dg==");
}

/// Clients use the reported version to choose which features to use.
#[tokio::test]
async fn status_reports_version_and_is_in_access_log() {
    let node =
        crate::etcd::node::start_node("node1", &["--log-level=conuredb::http::access=debug"]).await;
    let gateway = Gateway::new(&node.etcd_addr().unwrap());
    assert_eq!(gateway.post_json("/v3/maintenance/status", json!({})).await["version"], "3.7.5");
    let line = "route=/etcdserverpb.Maintenance/Status";
    let logged = until(line, DEFAULT_TIMEOUT, async || node.log_lines(line).pop());
    logged.await.unwrap_or_else(|error| panic!("{error}: {}", node.log()));
}

#[tokio::test]
async fn options_succeeds_on_every_path_as_etcd() {
    let server = Server::start().await;
    let http = conure_harness::http().build().unwrap();
    for path in ["/", "/health", "/v3/kv/range"] {
        let request = http.request(Method::OPTIONS, format!("http://{}{path}", server.address()));
        assert_eq!(request.header("host", "proxy.example").send().await.unwrap().status(), 200);
    }
}

#[tokio::test]
async fn metadata_headers_apply_and_a_watch_without_a_login_is_refused_in_a_response() {
    let node = start_node("node1", &[]).await;
    let mut gateway = Gateway::new(&node.etcd_addr().unwrap());
    let root = json!({ "name": "root", "password": "long enough", "user": "root", "role": "root" });
    for call in ["user/add", "user/grant", "enable"] {
        gateway.post_json(&format!("/v3/auth/{call}"), root.clone()).await;
    }
    let login = gateway.post_json("/v3/auth/authenticate", root).await;
    gateway.headers = vec![("grpc-metadata-token", login["token"].as_str().unwrap().to_owned())];
    gateway.post_json("//v3/kv/range", json!({ "key": "YQ==" })).await;

    gateway.headers[0].1 = "expired".to_owned();
    let refusal =
        gateway.post_json("/v3/watch", json!({ "create_request": { "key": "YQ==" } })).await;
    let reason = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";
    let fields =
        ["created", "canceled", "cancel_reason"].map(|name| refusal["result"][name].clone());
    assert_eq!(fields, [json!(true), json!(true), json!(reason)]);
    let is_denial = |line: &String| line.contains("Watch/Watch") && line.contains("status=401");
    let audited = until("the audit line", DEFAULT_TIMEOUT, async || {
        node.log_lines("conuredb::audit").into_iter().find(is_denial)
    });
    audited.await.unwrap_or_else(|error| panic!("{error}: {}", node.log()));
}

#[tokio::test]
async fn nested_transactions_may_put_and_then_delete_a_key_as_etcd() {
    let server = Server::start().await;
    let gateway = Gateway::new(&server.address());
    let put = json!({ "request_put": { "key": "dHdpY2U=", "value": "dg==" } });
    let delete = json!({ "request_delete_range": { "key": "dHdpY2U=", "prev_kv": true } });
    let nested = |op| json!({ "request_txn": { "success": [op] } });
    let reply = gateway
        .post_json("/v3/kv/txn", json!({ "success": [nested(&put), nested(&delete)] }))
        .await;
    let deleted = &reply["responses"][1]["response_txn"]["responses"][0]["response_delete_range"];
    assert_eq!(deleted["prev_kvs"][0]["value"], "dg==");
    assert_eq!(server.client().await.get("twice").await, None);
    let duplicate = "etcdserver: duplicate key given in txn request";
    for ops in [[nested(&delete), nested(&put)], [put.clone(), delete.clone()]] {
        gateway
            .assert_fails("/v3/kv/txn", &json!({ "success": ops }).to_string(), 400, 3, duplicate)
            .await;
    }
}
