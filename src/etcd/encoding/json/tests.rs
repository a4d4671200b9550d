//! Example-based tests of the JSON mapping.

use bytes::Bytes;

use super::{Json, parse};
use crate::etcd::proto::*;

fn to_json(message: &impl Json) -> String {
    let mut out = Vec::new();
    message.write("", &mut out);
    String::from_utf8(out).expect("JSON is UTF-8")
}

fn key_value() -> KeyValue {
    KeyValue {
        key: "foo".into(),
        create_revision: 2,
        mod_revision: i64::MAX,
        version: 1,
        value: Bytes::from_static(b"\xfb\xff"),
        lease: -1,
    }
}

#[test]
fn output_keeps_field_order_and_omits_empty_fields() {
    let kv = r#"{"key":"Zm9v","create_revision":"2","mod_revision":"9223372036854775807","version":"1","value":"+/8=","lease":"-1"}"#;
    assert_eq!(to_json(&key_value()), kv);
    let range = RangeResponse {
        header: Some(ResponseHeader { cluster_id: u64::MAX, ..Default::default() }),
        kvs: vec![KeyValue::default(), key_value()],
        more: true,
        count: 0,
    };
    let expected = format!(
        r#"{{"header":{{"cluster_id":"18446744073709551615"}},"kvs":[{{}},{kv}],"more":true}}"#
    );
    assert_eq!(to_json(&range), expected);
}

#[test]
fn enums_are_written_by_name_and_oneof_fields_even_if_zero() {
    let deleted = Event { r#type: 1, kv: Some(KeyValue::default()), prev_kv: None };
    assert_eq!(to_json(&deleted), r#"{"type":"DELETE","kv":{}}"#);
    let unknown = RangeRequest { sort_order: 1, sort_target: 7, ..Default::default() };
    assert_eq!(to_json(&unknown), r#"{"sort_order":"ASCEND","sort_target":7}"#);
    let filters = WatchCreateRequest { filters: vec![0, 1], ..Default::default() };
    assert_eq!(to_json(&filters), r#"{"filters":["NOPUT","NODELETE"]}"#);
    let absent = Compare { target: 1, create_revision: Some(0), ..Default::default() };
    assert_eq!(to_json(&absent), r#"{"target":"CREATE","create_revision":"0"}"#);
    let empty = Compare { target: 3, value: Some(Bytes::new()), ..Default::default() };
    assert_eq!(to_json(&empty), r#"{"target":"VALUE","value":""}"#);
}

#[test]
fn field_names_match_etcd() {
    let member = Member {
        id: 1,
        name: "a \"b\"\n".to_owned(),
        peer_urls: vec!["http://a".to_owned()],
        client_urls: vec!["http://b".to_owned()],
        is_learner: true,
    };
    let expected = r#"{"ID":"1","name":"a \"b\"\n","peerURLs":["http://a"],"clientURLs":["http://b"],"isLearner":true}"#;
    assert_eq!(to_json(&member), expected);
    let time_to_live = LeaseTimeToLiveResponse {
        id: 7,
        ttl: -1,
        granted_ttl: 60,
        keys: vec!["k".into()],
        header: None,
    };
    assert_eq!(
        to_json(&time_to_live),
        r#"{"ID":"7","TTL":"-1","grantedTTL":"60","keys":["aw=="]}"#
    );
    let alarm = AlarmMember { member_id: 5, alarm: 1 };
    assert_eq!(to_json(&alarm), r#"{"memberID":"5","alarm":"NOSPACE"}"#);
    let status = StatusResponse { raft_term: 2, db_size_in_use: 3, ..Default::default() };
    assert_eq!(to_json(&status), r#"{"raftTerm":"2","dbSizeInUse":"3"}"#);
}

#[test]
fn input_accepts_alternative_representations() {
    let expected = RangeRequest {
        key: Bytes::from_static(b"\xfb\xff"),
        limit: 500,
        sort_order: 2,
        serializable: true,
        ..Default::default()
    };
    for body in [
        r#"{"key":"+/8=","limit":"500","sort_order":"DESCEND","serializable":true}"#,
        r#"{"key":"+/8","limit":500,"sortOrder":2,"serializable":true,"revision":null}"#,
        r#"{"key":"-_8=","limit":5e2,"sort_order":"2","serializable":true,"new":[{"a":1}]}"#,
        r#" {"key":"-_8","limit":"5.0e2","\u0073ortOrder":2.0,"serializable":true} "#,
        "\u{feff}{\"key\":\"\\u002b/8=\",\"limit\":500,\"sort_order\":2,\"serializable\":true}",
    ] {
        assert_eq!(parse::<RangeRequest>(body.as_bytes()).expect(body), expected, "{body}");
    }
    for empty in ["", " \n", "{}", "null", "\u{feff}", r#"{"key":null}"#] {
        assert_eq!(parse::<RangeRequest>(empty.as_bytes()).expect(empty), RangeRequest::default());
    }
    let lease = parse::<LeaseGrantRequest>(br#"{"TTL":10,"ID":"-9223372036854775808"}"#);
    assert_eq!(lease.expect("the message is valid"), LeaseGrantRequest { ttl: 10, id: i64::MIN });
}

#[test]
fn invalid_value_error_names_the_field() {
    for (body, expected_text) in [
        (r#"{"limit":"many"}"#, "limit"),
        (r#"{"limit":""}"#, "limit"),
        (r#"{"limit":"9223372036854775808"}"#, "limit"),
        (r#"{"limit":1e300}"#, "limit"),
        (r#"{"limit":"NaN"}"#, "limit"),
        (r#"{"limit":true}"#, "limit"),
        (r#"{"limit":1.5}"#, "1.5"),
        (r#"{"sort_order":"DOWN"}"#, "sort_order must be one of NONE, ASCEND, DESCEND"),
        (r#"{"serializable":"true"}"#, "serializable"),
        (r#"{"key":"%"}"#, "key"),
        (r#"{"key":7}"#, "key"),
        (r#"{"key":["a"]}"#, "string"),
        ("[]", "object"),
        ("{", "EOF"),
        ("{} {}", "trailing"),
    ] {
        let error = parse::<RangeRequest>(body.as_bytes()).expect_err(body).to_string();
        assert!(
            error.contains(expected_text) && error.contains(" at line 1 column "),
            "{body}: {error}"
        );
    }
    assert!(parse::<TxnRequest>(br#"{"compare":[null]}"#).is_err());
}

#[test]
fn nested_messages_round_trip() {
    let put = RequestOp {
        request_put: Some(PutRequest { key: "a".into(), lease: 3, ..Default::default() }),
        ..Default::default()
    };
    let inner = TxnRequest { success: vec![put.clone()], ..Default::default() };
    let txn = TxnRequest {
        compare: vec![Compare { result: 3, lease: Some(0), ..Default::default() }],
        success: vec![put, RequestOp { request_txn: Some(inner), ..Default::default() }],
        failure: vec![RequestOp { request_range: Some(Default::default()), ..Default::default() }],
    };
    assert_eq!(parse::<TxnRequest>(to_json(&txn).as_bytes()).expect("the message is valid"), txn);
}

#[test]
fn nesting_depth_is_limited() {
    let deep = r#"{"success":[{"request_txn":"#.repeat(10_000);
    let error = parse::<TxnRequest>(deep.as_bytes()).expect_err("too deep");
    assert!(error.to_string().contains("recursion limit"), "{error}");
}
