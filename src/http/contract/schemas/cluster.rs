//! The schemas of node status, cluster state and membership changes.

use serde_json::{Map, Value, json};

use super::{flag, list, number, object, one_of, or_null, text};
use crate::api::top::Grouping;

pub(crate) fn add_to(schemas: &mut Map<String, Value>) {
    let role = || one_of(&["leader", "follower", "candidate", "learner"]);
    let suffrage = || one_of(&["voter", "nonvoter"]);
    let example = |text| json!({ "type": "string", "examples": [text] });
    let mut add = |name: &str, fields| drop(schemas.insert(name.to_owned(), object(fields)));
    let status = fields! {
        is_leader: flag(), leader: text(), node_id: text(), leader_id: text(), leader_http: text(),
        role: role(), term: number(), commit_index: number(), applied_index: number(), revision: number(),
        cluster_id: text(), version: text(), db_bytes: number(), db_bytes_live: number(),
        compacting: flag(), compactions: number(), oldest_revision: number(), protocol_level: number(),
        open: flag(), raft_address?: text(), full_members?: list(text()), state?: text(), waiting_for?: list(text()),
        compression?: object(fields! {
            setting: one_of(&["value", "dictionary", "off"]), ratio: or_null(json!({ "type": "number" })),
            plain_bytes: number(), stored_bytes: number(), dictionaries: number(), error: or_null(text()),
        }),
        encryption?: object(fields! { key_id: text() }),
        backup?: object(fields! {
            state: one_of(&["standby", "starting", "ok", "behind", "refused", "shared"]),
            revision: number(), lag_ms: number(), error: or_null(text()), retention_error: or_null(text()),
            verified_revision: or_null(number()), verified_at_ms: or_null(number()),
        }),
    };
    add("Status", status);
    let server =
        fields! { id: text(), address: text(), suffrage: suffrage(), http_address: text() };
    add("Members", fields! { leader: text(), servers: list(object(server)) });
    let peer = object(fields! { match_index: number(), lag: number() });
    let raft_stats = fields! {
        state: role(), term: number(), last_log_index: number(), last_log_term: number(),
        commit_index: number(), applied_index: number(),
        last_snapshot_index: number(), last_snapshot_term: number(), first_log_index: number(),
        last_contact: json!({ "type": "string", "examples": ["4ms", "never"] }),
        num_peers: number(), log_bytes: number(),
        peers: json!({ "type": "object", "additionalProperties": peer }),
    };
    add("RaftStats", raft_stats);
    let join = fields! {
        ID: text(), RaftAddr: example("node2:7001"), HttpAddr?: example("http://node2:8081"),
        Suffrage?: suffrage(), AskedBy?: one_of(&["operator", "node", "damaged"]),
    };
    add("Join", join);
    add("MemberName", fields! { ID: text() });
    let ready = fields! {
        status: one_of(&["ready"]), role: role(), leader_id: text(),
        term: number(), commit_index: number(), applied_index: number(),
    };
    add("Ready", ready);
    let health = fields! {
        status: one_of(&["ok"]), mode: text(), member_count: number(), node_id: text(),
        not_ready?: json!({ "type": "array", "items": text() }),
    };
    add("Health", health);
    let problem = fields! {
        code: example("member_down"), severity: one_of(&["critical", "warning", "notice"]),
        member: or_null(text()), detail: text(), remedy: text(),
    };
    let task =
        fields! { kind: example("scrub"), percent: number(), seconds_left: or_null(number()) };
    let member = fields! {
        id: text(), voter: flag(), reachable: flag(), in_service: or_null(flag()), dependable: or_null(flag()),
        cannot_reach: list(text()), tasks?: list(object(task)), state?: text(), waiting_for?: list(text()),
    };
    let cluster_health = fields! {
        node_id: text(), verdict: one_of(&["healthy", "degraded", "unavailable", "unknown"]), summary: text(),
        failures_tolerated: or_null(number()), problems: list(object(problem)), members: list(object(member)),
    };
    add("ClusterHealth", cluster_health);
    let entry = fields! { name: text(), requests: number(), bytes: number(), time_us: number() };
    let top = fields! {
        by: one_of(&Grouping::NAMES), duration_ms: number(), entries: list(object(entry)),
        included: list(text()), missing: list(object(fields! { id: text(), reason: text() })),
    };
    add("Top", top);
    let compacting = fields! {
        begun: flag(), node_id: text(), db_bytes: number(), db_bytes_live: number(), db_bytes_free: number(),
    };
    add("Compacting", compacting);
    let range = fields! {
        cluster_id: text(), timeline: text(), first_revision: number(), last_revision: number(),
        first_time_ms: number(), last_time_ms: number(),
    };
    let backups = fields! {
        location: text(), ranges: list(object(range)), shared: flag(), key_ids: list(text()),
        snapshots: number(), objects: number(), bytes: number(), problems: list(text()),
    };
    add("Backups", backups);
}
