"""The libraries inside frameworks that patch sockets, `fetch` or time, and the smoke tests under the real ones."""

import json
import os
import socket
import subprocess
import sys
import threading
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from driver import INSTALLED, Failure
from nodes import HTTP, free_address, until
from test_packages import TSC

GEVENT = """
from gevent import monkey
monkey.patch_all()
import gevent, os, sys, time, conuredb
db = conuredb.Client(os.environ["SERVER"], timeout=60)
"""


@pytest.fixture
def run(conure_node, tmp_path):
    """Saves a program, and returns its output and its error output. The program must succeed."""

    def run(name, source, *command):
        # Only there does Node.js find the package.
        path = (tmp_path if name.endswith(".py") else INSTALLED) / name
        path.write_text(source)
        env = {**os.environ, "SERVER": conure_node.url}
        done = subprocess.run([*command, path], cwd=path.parent, env=env, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout, done.stderr

    return run


def test_greenlets_of_a_forked_child_leave_the_parent_alone(run):
    program = """
mirror, watch, lock = db.mirror("k/"), db.watch(prefix="k/"), db.lock("l", ttl=60)
parent, seen = os.getpid(), []
reader = gevent.spawn(lambda: [seen.append(next(watch).key) for _ in range(30)])

def wait_for_lock():
    try:
        return db.lock("l", ttl=60)
    except conuredb.LeaseLost:
        return None

waiter = gevent.spawn(wait_for_lock)
while db.count("lock/l/") < 2:
    time.sleep(0.01)
keys, children = [b"k/%02d" % number for number in range(30)], []
for uses_mirror in False, True:
    if not (child := os.fork()):
        reader.get(timeout=60)
        if uses_mirror:
            mirror.wait_for(db.revision())
        is_complete = seen == keys and (not uses_mirror or list(mirror.snapshot()) == keys)
        os._exit(not is_complete or waiter.get(timeout=60) is not None)
    children.append(child)
for key in keys:
    mirror.wait_for(db.put(key, ""))
reader.get(timeout=60)
assert [os.waitpid(child, 0)[1] for child in children] == [0, 0]
assert seen == list(mirror.snapshot()) == keys and mirror.is_current
lock.release()
assert db.txn([waiter.get(timeout=60).guard]).succeeded
"""
    assert run("fork.py", GEVENT + program, sys.executable) == ("", "")


def test_locks_and_updates_under_freezegun(run):
    program = """
import asyncio, os, time, conuredb, freezegun
db = conuredb.Client(os.environ["SERVER"], timeout=60)

def renewals(lease):
    return lambda first=lease._renewed: lease._renewed > first

with db.lock("before", ttl=60) as earlier, freezegun.freeze_time("2030-01-01") as clock:
    with db.lock("frozen", ttl=15) as lock:
        clock.tick(3600)
        assert db.update("k", lambda old: clock.tick(3600) and "v") == b"v"
        assert not lock.wait_lost(0.1) and earlier.held and db.try_lock("frozen") is None
        is_renewed = renewals(lock)
        while not is_renewed():
            assert not lock.wait_lost(0.1)

async def main():
    async with conuredb.AsyncClient(os.environ["SERVER"], timeout=60) as db, db.lock("async", ttl=60) as lock:
        clock.tick(3600)
        assert await db.update("k", lambda old: old + b"!") == b"v!" and not await lock.wait_lost(0.1)

with freezegun.freeze_time("2030-01-01", real_asyncio=True) as clock:
    asyncio.run(main())
"""
    run("frozen.py", program, sys.executable)


def test_durations_may_be_timedeltas(conure_db):
    hour = timedelta(hours=1)
    conure_db.put("k", "v", ttl=hour)
    assert 3000 < conure_db.get("k", max_stale=hour).ttl <= 3600 < conure_db.touch("k", 2 * hour).ttl
    with conure_db.lock("l", ttl=hour, timeout=hour) as lock, conure_db.mirror("k") as mirror:
        assert not lock.wait_lost(timedelta(milliseconds=1))
        mirror.wait_for(conure_db.put("k", "w"), hour)


@pytest.mark.parametrize("flag", ["--asyncio-mode=strict", "--asyncio-mode=auto", "-pno:asyncio"])
def test_async_fixture_with_either_plugin(run, flag):
    marks = {"--asyncio-mode=strict": ["asyncio", "anyio"], "--asyncio-mode=auto": ["asyncio"]}.get(flag, ["anyio"])
    tests = (
        f"""
@pytest.mark.{mark}
async def test_{mark}(conure_async_db, conure_db):
    assert await conure_async_db.put("k", "v") == conure_db.get("k").revision == 2
"""
        for mark in marks
    )
    leaks_are_errors = ["-Werror::ResourceWarning", "-Werror::pytest.PytestUnraisableExceptionWarning"]
    run("test_async.py", "import pytest\n" + "".join(tests), "pytest", *leaks_are_errors, "-pno:cacheprovider", flag)


def test_error_of_a_patched_fetch_is_passed_on_without_a_retry(run):
    program = """
import assert from "node:assert";
import { Client } from "conuredb";
const signal = Object.assign(new Error("Dynamic server usage"), { digest: "DYNAMIC_SERVER_USAGE" });
const uses = [(db) => db.get("k"), (db) => db.put("k", ""), (db) => db.mirror("k"), (db) => db.lock("k"),
  (db) => db.watch({ key: "k" }).next()];
for (const user of [undefined, "ada"]) for (const use of uses) {
  let calls = 0;
  const db = new Client(process.env.SERVER, { user, fetch: async () => { calls++; throw signal; } });
  await assert.rejects(use(db), (error) => error === signal);
  assert.equal(calls, 1);
}
const failures = [new TypeError("fetch failed"), Object.assign(new Error("reset"), { code: "ECONNRESET" })];
failures.push(new Error("wrapped", { cause: failures[0] }));
const flaky = (url, init) => (failures.length ? Promise.reject(failures.pop()) : fetch(url, init));
assert.equal(await new Client(process.env.SERVER, { fetch: flaky, timeout: 60 }).get("k"), null);
"""
    run("patched.mjs", program, "node")


def test_error_of_fetch_hides_neither_an_outcome_nor_the_next_server(run):
    program = """
import assert from "node:assert";
import { Client } from "conuredb";
const errors = [new TypeError("fetch failed")];
const failing = () => Promise.reject(errors.pop() ?? new Error("circuit open"));
const write = new Client(process.env.SERVER, { fetch: failing, timeout: 3 }).add("k");
await assert.rejects(write, { applied: "unknown" });
const selective = (url, init) => (url.startsWith(process.env.SERVER) ? fetch(url, init) : failing());
const db = new Client(["http://broken.invalid", process.env.SERVER], { fetch: selective, timeout: 60 });
await assert.rejects(db.get("k"), { message: "circuit open" });
assert.equal(await db.get("k"), null);
"""
    run("circuit.mjs", program, "node")


def test_error_page_of_a_proxy_is_one_line(connect, library):
    class Handler(BaseHTTPRequestHandler):
        error_message_format = "<html>\r\n<head><title>403\r\n Forbidden</title></head>\r\n<body>by policy</body>"

        def do_GET(self):
            self.send_error(403)

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as proxy, pytest.raises(Failure) as raised:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        try:
            connect(library, [f"http://127.0.0.1:{proxy.server_port}"]).get(b"k")
        finally:
            proxy.shutdown()
    message = raised.value.args[0]["message"]
    assert "403 Forbidden" in message and not set("<\n") & set(message)


def test_misspelt_option_is_a_type_error_and_a_warning(run):
    program = """
import { Client, txn } from "conuredb";
declare const process: { env: Record<string, string> };
const db = new Client(process.env.SERVER, { timeout: 60 });
const options = { ttl: 60, create: false };
// @ts-expect-error
for (const key of ["a", "b"]) await db.update(key, () => "", options);
// @ts-expect-error
await db.txn([], [txn.put("k", "", { tll: 1 })]);
// @ts-expect-error
await db.put("k", "", 30);
await db.withLock("l", () => db.page({ prefix: "k" }), { ttl: 60 });
await db.updateExisting("a", () => "x");
await db.getMany(["a"], { stale: true });
"""
    run("options.mts", program, TSC, "--strict", "--target", "es2022", "--module", "nodenext")
    _, warnings = run("options.mjs", (INSTALLED / "options.mjs").read_text(), "node")
    assert warnings.splitlines() == [
        'conuredb: update ignores the option "create"; call updateExisting to create no key',
        'conuredb: txn.put ignores the option "tll"; it takes { ttl, lease, keepTtl }',
        "conuredb: put ignores a number as options; it takes { signal, ttl, lease, keepTtl, ifRevision, ifAbsent }",
    ]


def test_items_changes_and_pages_are_json(run):
    program = """
import { Client } from "conuredb";
const db = new Client(process.env.SERVER, { timeout: 60 });
await db.put("é", "text");
const fromRevision = await db.put("é", Uint8Array.of(255));
const { value: change } = await db.watch({ key: "é", fromRevision, previous: true }).next();
console.log(JSON.stringify([await db.page(), change]));
db.close();
"""
    old = {"key": "é", "value": "text", "revision": "2", "createRevision": "2", "version": 1}
    new = {**old, "value": {"base64": "/w=="}, "revision": "3", "version": 2}
    output, _ = run("json.mjs", program, "node")
    page, change = json.loads(output)
    assert page["items"][0].pop("timeMs") == change.pop("timeMs") >= change["previous"].pop("timeMs")
    assert [page, change] == [{"items": [new], "next": None}, {**new, "kind": "put", "previous": old}]


@pytest.mark.long
def test_locks_and_updates_under_fake_timers_of_jest(run):
    program = """
const { Client } = require("conuredb");
test("fake timers", async () => {
  const db = new Client(process.env.SERVER, { timeout: 60 });
  jest.useFakeTimers();
  const increment = () => db.update("count", (old) => String(Number(old?.text ?? 0) + 1));
  const work = async () => {
    jest.advanceTimersByTime(3_600_000);
    await Promise.all([increment(), increment(), increment()]);
  };
  await Promise.all([db.withLock("l", work, { ttl: 60 }), db.withLock("l", work, { ttl: 60 })]);
  expect((await db.get("count")).text).toBe("6");
  db.close();
}, 60000);
"""
    run("timers.test.js", program, "npx", "--yes", "jest@30.5.2")


@pytest.mark.long
def test_lock_is_renewed_once_jest_has_restored_the_timers(run):
    program = """
jest.useFakeTimers();
const { Client } = require("conuredb");
test("real timers", async () => {
  jest.useRealTimers();
  let renew;
  const renewal = new Promise((resolve) => (renew = resolve));
  const observed = (url, init) => (url.includes("keep") && renew(), fetch(url, init));
  const db = new Client(process.env.SERVER, { timeout: 60, fetch: observed });
  await db.withLock("l", () => renewal, { ttl: 15 });
  db.close();
}, 60000);
"""
    run("restored.test.js", program, "npx", "--yes", "jest@30.5.2")


@pytest.mark.long
def test_gunicorn_with_gevent_and_a_preloaded_mirror(conure_node, tmp_path):
    application = """
config = db.mirror("config/")

def app(environ, start_response):
    with db.lock("visit", ttl=60):
        config.wait_for(db.put(f"config/{db.add('visits')}", ""))
        body = f"{os.getpid()} {len(config.snapshot())}"
    start_response("200 OK", [])
    return [body.encode()]
"""
    (tmp_path / "application.py").write_text(GEVENT + application)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url, descriptor = f"http://127.0.0.1:{listener.getsockname()[1]}", listener.fileno()
        flags = ["--preload", "--workers=3", "--worker-class=gevent", f"--bind=fd://{descriptor}"]
        place = {"cwd": tmp_path, "env": {**os.environ, "SERVER": conure_node.url, "HOME": tmp_path}}
        with subprocess.Popen(["gunicorn", *flags, "application:app"], pass_fds=[descriptor], **place) as server:
            try:
                workers, visits = set(), 0
                while len(workers) < 2 or visits < 40:
                    worker, keys = HTTP.get(url).raise_for_status().text.split()
                    workers.add(worker)
                    assert int(keys) == (visits := visits + 1)
            finally:
                server.terminate()


@pytest.mark.long
def test_next_build_makes_a_page_that_reads_dynamic(conure_node, tmp_path):
    (tmp_path / "app").mkdir()
    (tmp_path / "package.json").write_text("{}")
    (tmp_path / "app/layout.js").write_text("export default ({ children }) => <html><body>{children}</body></html>;")
    (tmp_path / "app/page.js").write_text("""
        import { Client } from "conuredb";
        const db = new Client(process.env.SERVER);
        export default async function Page() { return <p>{(await db.get("color"))?.text}</p>; }""")
    place = {"cwd": tmp_path, "env": {**os.environ, "SERVER": conure_node.url, "NEXT_TELEMETRY_DISABLED": "1"}}
    packages = [*INSTALLED.glob("conuredb-*.tgz"), "next@16.5.3", "react@19.3.1", "react-dom@19.3.1"]
    subprocess.run(["npm", "install", "--ignore-scripts", *packages], check=True, **place)
    program, (host, port) = tmp_path / "node_modules/.bin/next", free_address().split(":")
    subprocess.run([program, "build"], check=True, **place)
    with subprocess.Popen([program, "start", f"--hostname={host}", f"--port={port}"], **place) as server:
        try:
            for color in "blue", "green":
                conure_node.client.put("color", color)
                assert f"<p>{color}</p>" in until(lambda: HTTP.get(f"http://{host}:{port}")).text
        finally:
            server.terminate()
