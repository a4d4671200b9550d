//! Output formats of the shell: plain lines, tables and JSON.

use std::sync::{Arc, Mutex};

use serde_json::{Value, json};

use super::{Shell, command, run_with_input, text};
use crate::harness::scripted::{Request, Response, Server, dead_url, store};

#[test]
fn unreachable_member_is_marked() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let dead = runtime.block_on(dead_url());
    let url = Arc::new(Mutex::new(String::new()));
    let own_url = url.clone();
    let server = runtime.block_on(Server::start(move |request: &Request| {
        match request.target.as_str() {
            "/raft/config" => Response::json(json!({ "leader": "h:1", "servers": [
                { "id": "node1", "address": "h:1", "suffrage": "voter", "http_address": *own_url.lock().unwrap() },
                { "id": "node2", "address": "h:2", "suffrage": "voter", "http_address": dead },
            ]})),
            _ => Response::json(json!({ "node_id": "node1" })),
        }
    }));
    *url.lock().unwrap() = server.url.clone();
    let output = run_with_input(command(&server.url, &["members"]), b"");
    let lines: Vec<&str> = text(&output.stdout).lines().collect();
    assert!(lines[1].ends_with("voter     leader"), "{lines:?}");
    assert!(lines[2].ends_with("voter     not reachable"), "{lines:?}");
    let output = run_with_input(command(&server.url, &["members", "-o", "json"]), b"");
    let members: Value = serde_json::from_slice(&output.stdout).unwrap();
    let reachable = |at: usize| &members["servers"][at]["reachable"];
    assert_eq!((reachable(0), reachable(1)), (&json!(true), &json!(false)));
}

#[test]
fn scan_follows_pages_and_reports_truncation() {
    let shell = Shell::new();
    shell.run_with_input(&[], b"put a 1\nput b/1 2\nput b/2 3\nput b/3 4\nput b/4 5\nput c 6\n");
    let scan = |arguments: &[&str]| {
        let output = shell.run(&[&["scan"], arguments].concat());
        (text(&output.stdout).to_owned(), text(&output.stderr).to_owned())
    };
    assert_eq!(scan(&["b/"]), ("b/1\t2\nb/2\t3\nb/3\t4\nb/4\t5\n".to_owned(), String::new()));
    assert_eq!(scan(&["--keys-only", "--reverse", "--limit=3"]).0, "c\nb/4\nb/3\n");
    assert!(scan(&["--limit", "5"]).1.contains("showing the first 5 keys"));
    assert_eq!(scan(&["--start", "b/2", "--end", "b/4", "--stale"]).0, "b/2\t3\nb/3\t4\n");
    assert_eq!(scan(&["zzz"]), (String::new(), String::new()));
    assert_eq!(text(&shell.run(&["delete", "--prefix", "b/"]).stdout), "OK deleted 4\n");
}

#[test]
fn piped_scan_has_no_default_limit() {
    let shell = Shell::with_script(store(1_000));
    let puts: String = (0..250).map(|number| format!("put job/{number:03} x\n")).collect();
    shell.run_with_input(&[], puts.as_bytes());
    for (arguments, lines) in [
        (&["scan", "job/"][..], 250),
        (&["scan", "job/", "-o", "json"], 250),
        (&["scan", "--limit", "all"], 250),
        (&["scan", "--limit", "0"], 250),
        (&["scan", "--limit", "7"], 7),
    ] {
        let output = shell.run(arguments);
        assert_eq!(text(&output.stdout).lines().count(), lines, "{arguments:?}");
    }
}

#[test]
fn status_members_join_and_meta_print_their_fields() {
    let shell = Shell::new();
    let status = shell.run(&["status"]);
    assert!(text(&status.stdout).contains("role           leader\n"), "{}", text(&status.stdout));
    assert_eq!(
        text(&shell.run(&["members"]).stdout),
        "NODE   RAFT            HTTP  SUFFRAGE\nnode1  127.0.0.1:7001        voter     leader\n"
    );
    let join = ["join", "node2", "h:7002", "--http-addr", "http://h:8082", "--nonvoter"];
    assert_eq!(text(&shell.run(&join).stdout), "OK\n");
    let joined = shell.server.requests().pop().unwrap();
    assert_eq!(
        text(&joined.body),
        r#"{"HttpAddr":"http://h:8082","ID":"node2","RaftAddr":"h:7002","Suffrage":"nonvoter"}"#
    );
    shell.run(&["put", "k", "value"]);
    let meta = shell.run(&["get", "k", "--meta"]);
    assert!(
        text(&meta.stdout).contains("mod_revision     2\nversion          1\nbytes            5\n")
    );
}

#[test]
fn json_output_has_stable_field_names() {
    let shell = Shell::new();
    let json = |arguments: &[&str]| -> Vec<Value> {
        let output = shell.run(&[arguments, &["-o", "json"]].concat());
        assert_eq!((text(&output.stderr), output.status.code()), ("", Some(0)), "{arguments:?}");
        let lines = text(&output.stdout).lines();
        lines.map(|line| serde_json::from_str(line).expect("one JSON document per line")).collect()
    };
    let one = |arguments: &[&str]| json(arguments).pop().unwrap();
    assert_eq!(
        one(&["put", "a", "1"]),
        json!({ "revision": 2, "create_revision": 2, "version": 1 })
    );
    shell.run_with_input(&["put", "b", "-"], b"\xff");
    let record =
        json!({ "key": "a", "value": "1", "create_revision": 2, "mod_revision": 2, "version": 1 });
    assert_eq!(one(&["get", "a"]), record);
    assert_eq!(one(&["get", "a", "--meta"]), record);
    let scanned = json(&["scan"]);
    assert_eq!(scanned[0], record);
    assert_eq!((&scanned[1]["key"], &scanned[1]["value_base64"]), (&json!("b"), &json!("/w==")));
    assert_eq!(one(&["ttl", "a"]), json!({ "key": "a", "ttl_ms": null, "lease": null }));
    assert_eq!(one(&["delete", "a"]), json!({ "deleted": 1, "revision": 4 }));
    assert_eq!(one(&["delete", "--prefix", "b"]), json!({ "deleted": 1, "revision": 5 }));
    let status = one(&["status"]);
    assert_eq!(
        (&status["node_id"], &status["term"], &status["db_bytes"]),
        (&json!("node1"), &json!(3), &json!(8192))
    );
    assert_eq!(
        (&status["compacting"], &status["compactions"], &status["oldest_revision"]),
        (&json!(false), &json!(2), &json!(0))
    );
    assert_eq!(one(&["members"])["servers"][0]["is_leader"], true);
    assert_eq!(one(&["join", "n", "h:1"]), json!({ "message": "OK" }));
    let help = one(&["help"]);
    let names: Vec<&str> =
        help.as_array().unwrap().iter().filter_map(|spec| spec["name"].as_str()).collect();
    assert!(names.contains(&"history") && names.contains(&"top"), "{names:?}");
    assert_eq!(one(&["help", "get"])["usage"], "get KEY");

    // The shell's `-o` flag sets the format for all piped commands, and a command can override it with its own `-o`.
    let output = shell.run_with_input(&["-o", "json"], b"put k v\nget k -o plain\nget none\n");
    assert_eq!(text(&output.stdout).lines().nth(1), Some("v"));
    let error: Value = serde_json::from_str(text(&output.stderr)).unwrap();
    assert_eq!((&error["exit_code"], &error["line"]), (&json!(4), &json!(3)));
    assert_eq!(error["error"], "key none not found");
    let output = shell.run(&["remove", "node9", "-o", "json"]);
    let error: Value = serde_json::from_str(text(&output.stderr)).unwrap();
    assert_eq!(
        (&error["code"], &error["hint"]),
        (&json!("unknown_node"), &json!("`members` lists the nodes"))
    );
}

#[test]
fn table_output_has_aligned_headings() {
    let shell = Shell::new();
    shell.run_with_input(&[], b"put a 1\nput long/key 2\n");
    assert_eq!(
        text(&shell.run(&["scan", "-o", "table"]).stdout),
        "KEY       VALUE\na         1\nlong/key  2\n"
    );
    assert_eq!(
        text(&shell.run(&["--output=table", "scan", "--keys-only"]).stdout),
        "KEY\na\nlong/key\n"
    );
}

#[test]
fn top_prints_one_table_for_a_script() {
    // Two nodes: node1 serves its status, statistics and metrics, and node2 is unreachable.
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let dead = runtime.block_on(dead_url());
    let url = Arc::new(Mutex::new(String::new()));
    let (own_url, dead_url) = (url.clone(), dead.clone());
    let mut request_count = 0;
    let server = runtime.block_on(Server::start(move |request: &Request| {
        match request.target.as_str() {
            "/raft/config" => Response::json(json!({ "leader": "h:1", "servers": [
                { "id": "node1", "address": "h:1", "suffrage": "voter", "http_address": *own_url.lock().unwrap() },
                { "id": "node2", "address": "h:2", "suffrage": "voter", "http_address": dead_url },
            ]})),
            "/status" => Response::json(json!({
                "node_id": "node1", "role": "leader", "is_leader": true, "term": 7, "applied_index": 40,
                "revision": 30, "db_bytes": 1024
            })),
            "/raft/stats" => Response::json(json!({
                "log_bytes": 1024, "peers": { "node2": { "match_index": 37, "lag": 3 } }
            })),
            "/metrics" => {
                request_count += 1000;
                Response::ok(format!(
                    "conuredb_http_requests_total{{route=\"kv\",method=\"PUT\",status=\"200\"}} {request_count}\n"
                ))
            }
            _ => Response::problem(404, "not_found", "no"),
        }
    }));
    *url.lock().unwrap() = server.url.clone();
    let top = |format: &str| {
        run_with_input(
            command(&server.url, &["top", "--once", "--every", "100ms", "-o", format]),
            b"",
        )
    };
    let output = top("json");
    let report: Value = serde_json::from_str(text(&output.stdout)).unwrap();
    let (first, second) = (&report["members"][0], &report["members"][1]);
    assert_eq!(
        (&first["id"], &first["role"], &first["term"]),
        (&json!("node1"), &json!("leader"), &json!(7))
    );
    assert_eq!((&first["reachable"], &first["disk_bytes"]), (&json!(true), &json!(2048)));
    assert_eq!(first["reads_per_second"], 0.0);
    assert!(first["writes_per_second"].as_f64().unwrap() > 0.0, "{first}");
    assert_eq!((&second["reachable"], &second["lag"]), (&json!(false), &json!(3)));
    let output = top("table");
    let lines: Vec<&str> = text(&output.stdout).lines().collect();
    assert!(lines[0].starts_with("NODE   ROLE"), "{lines:?}");
    assert!(lines[1].starts_with("node1  leader") && lines[1].contains("2.0 KiB"), "{lines:?}");
    assert!(lines[2].starts_with("node2  not reachable  -     3"), "{lines:?}");
    let live = run_with_input(command(&server.url, &["top"]), b"");
    assert_eq!(live.status.code(), Some(2), "{live:?}");
    assert!(text(&live.stderr).contains("hint: use `top --once` to print a single table"));
}

#[test]
fn help_lists_commands_and_exit_codes() {
    let shell = Shell::new();
    let help = shell.run(&["--help"]);
    let help = text(&help.stdout);
    for line in ["  scan ", "  4  key, lease or node not found", "--server <URL>", "CONURE_SERVER"]
    {
        assert!(help.contains(line), "{line}: {help}");
    }
    assert!(text(&shell.run(&["--version"]).stdout).starts_with("conuresh "));
    assert!(text(&shell.run(&["get", "--help"]).stdout).contains("Usage: get KEY"));
}

#[test]
fn watch_with_initial_keys_marks_each_load() {
    let load = |key, revision| {
        format!(
            "id: 0\n\nevent: put\ndata: {{\"key\":\"{key}\",\"value\":\"v\",\"mod_revision\":2}}\n\n\
             event: synced\ndata: {{}}\nid: {revision}\n\n"
        )
    };
    let streams = std::sync::Mutex::new(
        [load("a", 4), format!("event: reset\ndata: {{}}\n{}", load("b", 9))].into_iter(),
    );
    let shell = Shell::with_script(move |request| {
        let is_watch = request.target == "/watch?prefix=&initial=true";
        match is_watch.then(|| streams.lock().unwrap().next()).flatten() {
            Some(events) => Response::ok(events),
            None => Response::problem(403, "forbidden", "no"),
        }
    });
    let output = shell.run(&["watch", "--prefix", "", "--initial"]);
    assert_eq!(
        text(&output.stdout),
        "2\tput\ta\tv\n4\tsynced\n0\treset\n2\tput\tb\tv\n9\tsynced\n"
    );
    assert_eq!(output.status.code(), Some(1));
}

#[test]
fn watch_prints_each_change_until_permanent_error() {
    let events = "id: 4\n\nevent: put\ndata: {\"key\":\"a\\tb\",\"value\":\"new\",\"mod_revision\":5,\
                  \"create_revision\":1,\"version\":2,\"previous\":{\"value\":\"old\"}}\nid: 5\n\n\
                  event: delete\ndata: {\"key\":\"c\",\"mod_revision\":6,\"previous\":null}\nid: 6\n\n";
    let shell = Shell::with_script(move |request| match request.target.as_str() {
        "/watch?prefix=&prev=true" => Response::ok(events),
        "/watch?prefix=&from_revision=7&prev=true" => {
            Response::problem(410, "revision_trimmed", "no")
        }
        _ => Response::problem(404, "not_found", "no"),
    });
    let output = shell.run(&["watch", "--prefix", "", "--prev"]);
    assert_eq!(text(&output.stdout), "5\tput\ta\\tb\tnew\twas\told\n6\tdelete\tc\n");
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output.stderr).contains("revision_trimmed"), "{}", text(&output.stderr));
}
