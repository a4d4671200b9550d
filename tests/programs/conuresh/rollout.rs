//! Shell commands for rolling changes to the nodes of a cluster.

use serde_json::json;

use super::{Shell, check_in_time, text, with_short_timeout};
use crate::harness::scripted::{Request, Response};

/// Returns a shell whose scripted server plays three voters, `db-0` to `db-2`. `db-0` is unreachable if `is_down`.
fn cluster(is_down: bool) -> Shell {
    let mut members = vec!["db-0", "db-1", "db-2"];
    Shell::with_script(move |request: &Request| match (&request.method[..], &request.target[..]) {
        ("GET", "/raft/config") => {
            let own_url = format!("http://{}", request.header("host").unwrap());
            let server = |id: &&str| {
                let http_address = if is_down && *id == "db-0" { "" } else { &own_url };
                json!({ "id": id, "address": id, "suffrage": "voter", "http_address": http_address })
            };
            let servers: Vec<_> = members.iter().map(server).collect();
            Response::json(json!({ "leader": "db-1", "servers": servers }))
        }
        ("GET", "/readyz") => Response::ok("ready\n"),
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
    let output = cluster(false).run(&["remove", "--match", "db-*", "--except", "db-2,db-7"]);
    assert_eq!(text(&output.stdout), "OK removed db-0\nOK removed db-1\n", "{output:?}");
    let shell = cluster(false);
    let output = shell.run(&["remove", "--match", "db-?", "--except", "db-0"]);
    assert_eq!(text(&output.stdout), "OK removed db-2\nOK removed db-1\n", "{output:?}");
    // Repeating the command succeeds.
    let output = shell.run(&["remove", "--match", "db-?", "--except", "db-0"]);
    assert_eq!((text(&output.stdout), output.status.code()), ("OK no member matches\n", Some(0)));
}

#[test]
fn restart_order_that_loses_quorum_is_refused() {
    // `spare` checks that the cluster keeps its quorum if the nodes are restarted in this order.
    with_short_timeout(|timeout| {
        let order = ["--timeout", timeout, "spare", "--order", "db-2,db-1,db-0"];
        let output = cluster(false).run(&order);
        check_in_time(&output)?;
        assert_eq!(output.status.code(), Some(0), "{output:?}");

        let output = cluster(true).run(&order);
        check_in_time(&output)?;
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        let expected = "restarting db-2 would lose the quorum: db-0 is not ready";
        assert!(text(&output.stderr).contains(expected), "{output:?}");
        Ok(())
    });

    let output = cluster(true).run(&["spare", "--order", "db-0,db-2,db-1,db-3"]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    assert!(text(&output.stderr).contains("db-3 is not a voter"), "{output:?}");
}
