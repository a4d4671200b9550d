"""The installed packages: the programs of the manual, CommonJS, Jest and a browser."""

import os
import queue
import re
import signal
import subprocess
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import unquote

import pytest

from driver import INSTALLED
from nodes import running

ROOT = Path(__file__).parents[2]
EXAMPLES = re.findall(r"^```(python|ts|go)\n(.*?)^```", (ROOT / "docs/CLIENTS.md").read_text(), re.S | re.M)
RECIPES = re.findall(r"^```python\n(.*?)^```", (ROOT / "docs/RECIPES.md").read_text(), re.S | re.M)
EXAMPLES.append(("python", "\n".join(RECIPES)))
TSC = ROOT / "clients/typescript/node_modules/.bin/tsc"
COMMANDS = {
    "python": ("example.py", "mypy --strict example.py >&2 && python example.py"),
    "ts": ("example.mts", f"'{TSC}' --strict --target es2022 --module nodenext example.mts >&2 && node example.mjs"),
    "go": ("example.go", "go vet example.go && go run example.go"),
}


@pytest.mark.parametrize("language, source", EXAMPLES, ids=[language for language, _ in EXAMPLES])
@pytest.mark.direct
def test_documented_program_survives_a_killed_leader(language, source, cluster):
    leader, (name, command) = cluster.leader(), COMMANDS[language]
    follower = next(node for node in cluster if node is not leader)
    (INSTALLED / name).write_text(source.replace("node1:8081", leader.http).replace("node2:8081", follower.http))
    leader.call("DELETE", "/kv?prefix=")
    leader.kill()
    try:
        output = subprocess.check_output(command, shell=True, cwd=INSTALLED, text=True)
    finally:
        leader.start()
        cluster.wait_until_ready()
    assert output.splitlines() == re.findall(r"(?:#|//) prints (.*)", source) != []


# An overload of `update` would break the subclass.
COMMON_JS_TYPES = """
import db = require("conuredb");
import testing = require("conuredb/testing");
class Logged extends db.Client {
  update<T extends db.Data>(key: db.Data, change: (old: db.Item | null) => T | Promise<T>, options?: db.Options) {
    return super.update(key, change, options);
  }
}
testing.startNode().then((node) => new Logged(node.url).close());
"""
COMMON_JS = """
const { Client } = require("conuredb");
const assert = require("node:assert");
async function main() {
  const db = new Client(process.env.SERVER);
  const [lease, watch] = [await db.lease(3600), db.watch({ key: "cjs" })];
  await db.put("cjs", Buffer.from("v"));
  assert.equal((await watch.next()).value.text, "v");
  const waiting = [watch.next(), db.observe("cjs").next()];
  db.close();
  await Promise.all([...waiting, db.get("cjs")].map((call) => assert.rejects(call, { code: "closed" })));
  assert(!lease.held);
}
globalThis.test ? test("client", main, 60000) : main();
"""


@pytest.mark.direct
@pytest.mark.parametrize("runner", ["node", pytest.param("npx --yes jest@30.5.2", marks=pytest.mark.long)])
def test_common_js_program_exits_after_close(runner, cluster):
    (INSTALLED / "client.test.js").write_text(COMMON_JS)
    (INSTALLED / "types.cts").write_text(COMMON_JS_TYPES)
    command = f"'{TSC}' --strict --module node16 types.cts && SERVER={cluster[0].url} {runner} client.test.js"
    subprocess.run(command, shell=True, cwd=INSTALLED, check=True)


@pytest.mark.long
def test_typescript_in_a_browser(tmp_path):
    reports = queue.Queue()

    class Handler(SimpleHTTPRequestHandler):
        def do_POST(self):
            reports.put(unquote(self.path))

    with (
        ThreadingHTTPServer(("127.0.0.1", 0), partial(Handler, directory=INSTALLED)) as site,
        running(tmp_path, 1) as [node],
    ):
        threading.Thread(target=site.serve_forever, daemon=True).start()
        origin = f"http://127.0.0.1:{site.server_port}"
        node.kill()
        node.args.append(f"--http-origins={origin}")
        node.start()
        (INSTALLED / "index.html").write_text(f"""<script type="module">
            import {{ Client }} from "./node_modules/conuredb/dist/index.js";
            const db = new Client("{node.url}");
            const result = await db.withLock("page", async () => {{
                const fromRevision = await db.putJson("k", [1]);
                await db.update("k", (old) => old.text + "!");
                for await (const it of db.watch({{ key: "k", fromRevision }})) if (it.version > 1) return it.text;
            }}).catch(String);
            const watches = Array.from({{ length: 6 }}, () => db.watch({{ key: "k" }}).ready());
            const limit = await Promise.all(watches).catch((error) => error.code);
            await db.put("k", "");
            fetch("/" + result + limit, {{ method: "POST" }});
        </script>""")
        flags = [
            "--headless",
            "--disable-gpu",
            "--disable-background-networking",
            f"--user-data-dir={tmp_path}/profile",
            "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.*",
            *["--no-sandbox"] * (os.geteuid() == 0),
        ]
        with subprocess.Popen(["chromium", *flags, origin], start_new_session=True) as browser:
            try:
                assert reports.get() == "/[1]!too_many_connections"
            finally:
                os.killpg(browser.pid, signal.SIGKILL)
                site.shutdown()
