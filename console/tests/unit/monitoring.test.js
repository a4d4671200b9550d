import assert from "node:assert/strict";
import { test } from "node:test";
import { EventParser } from "../../src/lib/events.js";
import { banner, consequenceOfRemoval, leaderOf } from "../../src/lib/health.js";
import { gauge, histogram, parseMetrics, quantile, requestCounts } from "../../src/lib/metrics.js";

const member = (name, status, fields) => ({
  name,
  isVoter: true,
  status: { leader_id: "a", term: 1, protocol_level: 9, ...status },
  ...fields,
});
const cluster = (...members) => ({ self: "a", members, leaderChanges: [] });

test("events are parsed wherever the stream is split", () => {
  const stream = Buffer.from(
    'retry: 1\nid: 4\n\nevent: put\ndata: {"key":"é\u2028:"}\n\n: heartbeat\r\nid: 7\r\n\r\nid: 8\n',
  );
  for (let at = 0; at <= stream.length; at++) {
    const parser = new EventParser();
    const blocks = [stream.subarray(0, at), stream.subarray(at)].flatMap((chunk) => parser.push(chunk));
    assert.deepEqual(blocks, [{ id: "4" }, { event: "put", data: '{"key":"é\u2028:"}' }, { id: "7" }]);
  }
});

test("metrics give gauges, and the key requests of all protocols", () => {
  const metrics = parseMetrics(`# HELP conuredb_keys 1
conuredb_offset{peer="a} b"} -2.5
conuredb_http_requests_total{route="kv",method="GET",status="404"} 1
conuredb_http_requests_total{route="/etcdserverpb.KV/Range",method="POST",status="200"} 2
conuredb_http_requests_total{route="txn",method="POST",status="200"} 4
conuredb_http_requests_total{route="kv",method="PUT",status="503"} 8
conuredb_http_requests_total{route="status",method="GET",status="200"} 16`);
  assert.deepEqual([gauge(metrics, "keys"), gauge(metrics, "offset", "a} b")], [undefined, -2.5]);
  assert.deepEqual(requestCounts(metrics), { reads: 3, writes: 4 });
});

test("a quantile covers only the observations between two samples", () => {
  const sample = (...counts) =>
    histogram(
      parseMetrics(
        ["1.0", "2.0", "+Inf"].map((le, at) => `x_duration_seconds_bucket{le="${le}"} ${counts[at]}`).join("\n"),
      ),
      "x",
    );
  assert.equal(quantile(0.5, sample(90, 100, 100), sample(90, 90, 90)), 1.5);
  assert.equal(quantile(0.5, sample(0, 0, 3)), 2);
  assert.equal(quantile(0.5, sample(1, 1, 1), sample(1, 1, 1)), undefined);
});

test("only voters in service count after a removal", () => {
  const members = ["a", "b", "c", "d"].map((id) => ({ id, voter: id !== "d", in_service: id !== "c" }));
  const consequence = (name) => consequenceOfRemoval({ health: { members } }, member(name));
  assert.match(consequence("b"), /^2 voters remain, 1 of them out of service: that is no quorum/);
  assert.equal(consequence("c"), "2 voters remain: one more failure stops writes.");
});

test("a deposed leader is not shown as the leader", () => {
  assert.equal(leaderOf(cluster(member("a"), member("b", { leader_id: "b", term: 2 }))).name, "b");
  assert.equal(leaderOf(cluster(member("a", { leader_id: "" }), member("b"))), undefined);
});

test("only the verdict healthy is shown as good", () => {
  const tones = ["healthy", "degraded", "unavailable", "unknown", "newer"].map(
    (verdict) => banner({ verdict, summary: "" })[0],
  );
  assert.deepEqual(tones, ["good", "warning", "bad", "warning", "warning"]);
  assert.deepEqual(banner({ summary: "Puts fail: a: b" }).slice(1), ["Puts fail", "a: b"]);
});
