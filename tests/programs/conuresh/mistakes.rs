//! Common mistakes of new users: the shell either does what was meant, or explains what to type.

use serde_json::json;

use crate::harness::scripted::{Response, store};
use crate::programs::conuresh::{Shell, run_with_input, text};

#[test]
fn foreign_server_errors_get_generic_exit_code() {
    for (status, body) in [(404, "404 page not found\n"), (404, r#"{"error":"no"}"#), (412, "")] {
        let response = Response::Reply { status, headers: Vec::new(), body: body.into() };
        let shell = Shell::with_script(move |_| response.clone());
        for command in [&["get", "k"][..], &["put", "k", "v"], &["remove", "node2"]] {
            let output = shell.run(command);
            assert_eq!(output.status.code(), Some(1), "{command:?} after {status} {body}");
            assert!(text(&output.stderr).contains("HTTP API"), "{}", text(&output.stderr));
        }
    }
    let unknown_path = Shell::with_script(|_| Response::problem(404, "not_found", "no"));
    assert_eq!(unknown_path.run(&["get", "k"]).status.code(), Some(1));
}

#[test]
fn scan_and_get_accept_a_prefix_flag() {
    let shell = Shell::new();
    shell.run_with_input(&[], b"put user/1 ada\nput zone 1\n");
    for command in ["scan", "get"] {
        assert_eq!(text(&shell.run(&[command, "--prefix", "user/"]).stdout), "user/1\tada\n");
        assert_eq!(shell.run(&[command, "zone", "--prefix", "user/"]).status.code(), Some(2));
    }
}

#[test]
fn unmatched_prefix_with_star_gets_a_hint() {
    let shell = Shell::new();
    shell.run_with_input(&[], b"put user/1 ada\nput star* 1\n");
    for command in [&["scan", "user/*"][..], &["delete", "--prefix", "user/*"]] {
        let output = shell.run(command);
        assert!(output.status.success() && text(&output.stderr).contains("--prefix user/ "));
    }
    assert_eq!(text(&shell.run(&["scan", "star*"]).stderr), "");
}

#[test]
fn role_prefixes_neither_show_nor_accept_a_star() {
    let access = json!({ "users": [], "tokens": [], "roles": { "app": { "write": ["app/"] } } });
    let shell = Shell::with_script(move |_| Response::json(access.clone()));
    let listed = shell.run(&["role", "list"]);
    assert!(text(&listed.stdout).contains("write prefix app/\n"), "{listed:?}");
    for (flag, prefixes) in [("--write", "app/*"), ("--read", "a/,*")] {
        let refused = shell.run(&["role", "set", "app", flag, prefixes]);
        assert_eq!(refused.status.code(), Some(2));
        assert!(text(&refused.stderr).contains("not a wildcard"));
    }
    assert!(shell.server.requests().iter().all(|request| request.method == "GET"));
}

#[test]
fn import_of_api_page_warns_if_incomplete() {
    let shell = Shell::new();
    let item = r#"{"key":"Zm9v","value":"YmFy","mod_revision":7,"create_revision":7,"version":1}"#;
    for (next, is_incomplete) in [("null", false), (r#""AQQA""#, true)] {
        let page = format!(r#"{{"items":[{item}],"next":{next},"revision":7}}"#);
        let output = shell.run_with_input(&["import", "-"], page.as_bytes());
        assert_eq!(text(&output.stdout), "OK 1 line stored\n", "{}", text(&output.stderr));
        assert_eq!(text(&output.stderr).contains("one page of a longer range"), is_incomplete);
    }
    let indented = format!("{{\n  \"items\": [\n    {item}\n  ]\n}}\n");
    assert_eq!(
        text(&shell.run_with_input(&["import", "-"], indented.as_bytes()).stdout),
        "OK 1 line stored\n"
    );
    assert_eq!(text(&shell.run(&["get", "Zm9v"]).stdout), "YmFy");
}

#[test]
fn members_that_refuse_the_status_request_are_listed_as_reachable() {
    let shell = Shell::with_script(|request| match request.target.as_str() {
        "/raft/config" => Response::json(json!({
            "leader": "127.0.0.1:7001",
            "servers": [{
                "id": "node1", "address": "127.0.0.1:7001", "suffrage": "voter",
                "http_address": format!("http://{}", request.header("host").unwrap()),
            }],
        })),
        _ => Response::problem(403, "forbidden", "no"),
    });
    assert!(text(&shell.run(&["members"]).stdout).ends_with("leader\n"));
    assert!(text(&shell.run(&["members", "-o", "json"]).stdout).contains(r#""reachable":true"#));
}

#[test]
fn empty_variables_count_as_unset() {
    let shell = Shell::with_script(store(2));
    for names in
        [&["CONURE_CA"][..], &["CONURE_CERT"], &["CONURE_CERT", "CONURE_KEY", "CONURE_TOKEN"]]
    {
        let mut command = shell.command(&["status"]);
        command.envs(names.iter().map(|name| (name, "")));
        let output = run_with_input(command, b"");
        assert!(output.status.success(), "{names:?}: {}", text(&output.stderr));
    }
}

#[test]
fn help_summaries_are_not_truncated_inside_backticks() {
    let help = Shell::new().run(&["--help"]);
    assert!(text(&help.stdout).matches('`').count().is_multiple_of(2), "{}", text(&help.stdout));
}
