//! Shell commands for rolling changes to the nodes of a cluster.

use serde_json::json;

use super::{Shell, text};
use crate::harness::scripted::{Request, Response};

/// Returns a shell whose scripted server plays three voters, `db-0` to `db-2`.
fn cluster() -> Shell {
    let mut members = vec!["db-0", "db-1", "db-2"];
    Shell::with_script(move |request: &Request| match (&request.method[..], &request.target[..]) {
        ("GET", "/raft/config") => {
            let own_url = format!("http://{}", request.header("host").unwrap());
            let server = |id: &&str| json!({ "id": id, "address": id, "suffrage": "voter", "http_address": own_url });
            let servers: Vec<_> = members.iter().map(server).collect();
            Response::json(json!({ "leader": "db-1", "servers": servers }))
        }
        ("POST", "/remove") => {
            let body = String::from_utf8_lossy(&request.body).into_owned();
            members.retain(|id| !body.contains(id));
            Response::ok("OK\n")
        }
        _ => Response::problem(404, "not_found", "no"),
    })
}

#[test]
fn members_are_removed_by_pattern_the_leader_last() {
    let output = cluster().run(&["remove", "--match", "db-*", "--except", "db-2,db-7"]);
    assert_eq!(text(&output.stdout), "OK removed db-0\nOK removed db-1\n", "{output:?}");
    let shell = cluster();
    let output = shell.run(&["remove", "--match", "db-?", "--except", "db-0"]);
    assert_eq!(text(&output.stdout), "OK removed db-2\nOK removed db-1\n", "{output:?}");
    // Repeating the command succeeds.
    let output = shell.run(&["remove", "--match", "db-?", "--except", "db-0"]);
    assert_eq!((text(&output.stdout), output.status.code()), ("OK no member matches\n", Some(0)));
}

#[test]
fn restart_is_not_approved_without_a_health_report() {
    let output = cluster().run(&["spare", "--order", "db-2,db-1,db-0"]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(text(&output.stderr).contains("has no health report"), "{output:?}");
}
