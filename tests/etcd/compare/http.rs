//! The JSON gateway and the plain HTTP endpoints: methods, headers, spellings of fields, and the refusals of streaming calls.
//!
//! A node may accept a request that etcd refuses as malformed. docs/ETCD.md lists the other differences, which are not sent.

use conure_harness::DEFAULT_TIMEOUT;
use reqwest::Method;
use serde_json::{Value, json};

use super::etcd::{Etcd, memory_dir};
use super::start_node;

const KEY: &str = r#"{"key":"YQ=="}"#;

/// Fields that identify a server, are random, or exist for the clients of etcd 3.5.
const UNCOMPARED: [&str; 7] =
    ["cluster_id", "member_id", "raft_term", "token", "grpc_code", "http_code", "http_status"];

struct Pair {
    addresses: [String; 2],
    /// The headers of the next requests, with the value for each server.
    headers: Vec<(&'static str, [String; 2])>,
    differences: Vec<String>,
}

impl Pair {
    /// Returns the status and the first line of each server's response.
    async fn send(&self, method: &str, path: &str, body: &str) -> Vec<(u16, Value)> {
        let http = conure_harness::http().timeout(DEFAULT_TIMEOUT).build().unwrap();
        let mut replies = Vec::new();
        for (side, address) in self.addresses.iter().enumerate() {
            let method = Method::from_bytes(method.as_bytes()).unwrap();
            let mut request = http.request(method, format!("http://{address}{path}"));
            for (name, values) in &self.headers {
                request = request.header(*name, &values[side]);
            }
            let mut reply = request.body(body.to_owned()).send().await.unwrap();
            let mut text = Vec::new();
            while !text.contains(&b'\n')
                && let Some(chunk) = reply.chunk().await.unwrap()
            {
                text.extend(chunk);
            }
            let line = text.split(|byte| *byte == b'\n').next().unwrap();
            replies
                .push((reply.status().as_u16(), serde_json::from_slice(line).unwrap_or_default()));
        }
        replies
    }

    async fn compare(&mut self, method: &str, path: &str, body: &str) {
        let mut replies = self.send(method, path, body).await;
        let is_malformed = |(status, body): &(u16, Value)| {
            *status == 400 && !body.to_string().contains("etcdserver:")
        };
        if is_malformed(&replies[0]) {
            return;
        }
        replies.iter_mut().for_each(|(_, body)| normalize(body));
        if replies[0] != replies[1] {
            self.differences
                .push(format!("{method} {path} {body} {:?}: {replies:?}", self.headers));
        }
    }

    async fn post(&mut self, call: &str, body: &str) {
        self.compare("POST", &format!("/v3/{call}"), body).await;
    }

    async fn log_in(&self, name: &str) -> [String; 2] {
        let body = json!({ "name": name, "password": "long enough" }).to_string();
        let replies = self.send("POST", "/v3/auth/authenticate", &body).await;
        [0, 1].map(|side| replies[side].1["token"].as_str().unwrap().to_owned())
    }
}

fn normalize(value: &mut Value) {
    let Some(fields) = value.as_object_mut() else { return };
    // A node repeats an error in the form of each release of etcd. Only the texts of etcd's server are the same.
    let is_stream_error = fields.get("error").is_some_and(Value::is_object);
    fields.retain(|name, value| match name.as_str() {
        "error" => is_stream_error,
        "code" => !is_stream_error,
        "message" => {
            !is_stream_error && value.as_str().is_some_and(|it| it.starts_with("etcdserver:"))
        }
        name => !UNCOMPARED.contains(&name),
    });
    for field in fields.values_mut() {
        field.as_array_mut().into_iter().flatten().for_each(normalize);
        normalize(field);
    }
}

async fn methods(pair: &mut Pair) {
    let paths = "/ /nothing /health /health/ //health /health?serializable=true /version /livez /readyz /readyz/non_learner \
        /v3/ /v3/nothing /v3/kv/range /v3/kv/range/ /v3//kv/range /v3beta/kv/range /v2/keys";
    for path in paths.split(' ') {
        for method in ["GET", "POST", "PUT", "DELETE", "OPTIONS"] {
            pair.compare(method, path, if method == "POST" { KEY } else { "" }).await;
        }
    }
}

async fn spellings(pair: &mut Pair) {
    for put in [
        r#"{"key":"YQ==","value":"+/8="}"#,
        r#"{"key":"Yg","value":"-_8"}"#,
        r#"{"key":"YWJj\n","prevKv":true}}"#,
    ] {
        pair.post("kv/put", put).await;
    }
    let fields = r#""limit":1 "limit":"1" "limit":1.0 "limit":"1e0" "limit":null "keys_only":true "keysOnly":true "countOnly":true
        "sort_order":"DESCEND" "sortOrder":2 "sortOrder":2.0 "sort_order":9 "sort_order":null "sortTarget":"MOD" "minModRevision":3
        "max_create_revision":"2" "revision":99 "revision":-1 "serializable":true "unknown":{"a":[1]}"#;
    for field in fields.split_whitespace() {
        pair.post("kv/range", &format!(r#"{{"key":"YQ==","rangeEnd":"eg==",{field}}}"#)).await;
    }
    let calls = r#"kv/range {}
        kv/range {"key":null}
        kv/range {"key":"YR=="}
        kv/range?limit=1 {"key":"YQ=="}
        kv/txn {"compare":null,"success":[{"requestRange":{"key":"YQ=="},"request_put":null}]}
        kv/txn {"compare":[{"key":"YQ==","target":"CREATE","result":"GREATER","createRevision":1}]}
        kv/txn {"compare":[{"key":"YQ==","target":3,"value":"+/8="}],"success":[{"requestDeleteRange":{"key":"Yg=="}}]}
        kv/txn {"success":[{}]}
        kv/deleterange {"key":"YWJj","prevKv":true}
        lease/grant {"TTL":500,"ID":5}
        lease/grant {"TTL":"500","ID":"-7"}
        lease/grant {"TTL":500,"ID":5}
        lease/keepalive {"ID":5}
        lease/keepalive {"ID":"77"}
        kv/lease/timetolive {"ID":77}
        kv/lease/revoke {"ID":-7}
        lease/leases {}
        maintenance/alarm {"action":"GET"}
        watch {"createRequest":{"key":"YQ==","filters":["NOPUT",1],"watchId":"7"}}
        watch {"create_request":{"key":"YQ==","startRevision":-1}}"#;
    for (call, body) in calls.lines().filter_map(|it| it.trim().split_once(' ')) {
        pair.post(call, body).await;
    }
}

async fn headers(pair: &mut Pair) {
    for (name, value) in [
        ("content-type", "application/x-www-form-urlencoded"),
        ("content-type", "text/plain"),
        ("accept", "text/html"),
        ("accept-encoding", "gzip"),
        ("grpc-timeout", "5S"),
        ("grpc-metadata-hasleader", "true"),
        ("grpc-metadata-client-api-version", "3.5"),
        ("authorization", "unneeded"),
        ("host", "proxy.example"),
    ] {
        pair.headers = vec![(name, [value.into(), value.into()])];
        pair.post("kv/range", KEY).await;
    }
    pair.headers.clear();
}

async fn refusals(pair: &mut Pair) {
    pair.post("kv/put", r#"{"key":"YQ==","lease":5}"#).await;
    for name in ["root", "unpermitted", "deleted"] {
        pair.post("auth/user/add", &json!({ "name": name, "password": "long enough" }).to_string())
            .await;
    }
    pair.post("auth/user/grant", r#"{"user":"root","role":"root"}"#).await;
    pair.post("auth/enable", "{}").await;
    let [root, unpermitted, deleted] =
        [pair.log_in("root").await, pair.log_in("unpermitted").await, pair.log_in("deleted").await];
    let invalid = ["invalid.1".to_owned(), "invalid.1".to_owned()];
    pair.headers = vec![("grpc-metadata-authorization", root.clone())];
    pair.post("auth/user/delete", r#"{"name":"deleted"}"#).await;
    for (token, authorization) in [(&root, &invalid), (&invalid, &root)] {
        pair.headers =
            vec![("grpc-metadata-token", token.clone()), ("authorization", authorization.clone())];
        pair.post("kv/range", KEY).await;
    }
    for token in [None, Some(invalid), Some(deleted), Some(unpermitted)] {
        pair.headers = Vec::from_iter(token.map(|it| ("authorization", it)));
        pair.post("kv/range", KEY).await;
        pair.post("watch", &format!(r#"{{"create_request":{KEY}}}"#)).await;
        pair.post("lease/keepalive", r#"{"ID":5}"#).await;
        pair.post("maintenance/snapshot", "{}").await;
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn http_requests_get_same_replies_from_etcd_and_node() {
    let (etcd, home) = (Etcd::start().await, memory_dir());
    let node = start_node(home.path()).await;
    let addresses = [etcd.address.clone(), node.etcd_addr().unwrap()];
    let mut pair = Pair { addresses, headers: Vec::new(), differences: Vec::new() };
    methods(&mut pair).await;
    spellings(&mut pair).await;
    headers(&mut pair).await;
    refusals(&mut pair).await;
    assert!(pair.differences.is_empty(), "{}", pair.differences.join("\n"));
}
