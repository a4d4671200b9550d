"""The installed packages: the programs of docs/CLIENTS.md, a browser, and a forked process."""

import os
import queue
import re
import signal
import subprocess
import sys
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
TSC = ROOT / "clients/typescript/node_modules/.bin/tsc"
COMMANDS = {
    "python": ("example.py", "mypy --strict example.py >&2 && python example.py"),
    "ts": ("example.mts", f"'{TSC}' --strict --target es2022 --module nodenext example.mts >&2 && node example.mjs"),
    "go": ("example.go", "go vet example.go && go run example.go"),
}


@pytest.mark.parametrize("language, source", EXAMPLES, ids=[language for language, _ in EXAMPLES])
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


def test_forked_python_process_has_its_own_sessions(cluster):
    program = f"""
import os, conuredb
db = conuredb.Client({cluster.urls})
db.put("fork", "v")
if is_parent := os.fork():
    os.wait()
db.put("fork", "v")
assert db.get("fork").version == (3 if is_parent else 2)
"""
    subprocess.run([sys.executable, "-c", program], check=True)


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
            fetch("/" + result, {{ method: "POST" }});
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
                assert reports.get() == "/[1]!"
            finally:
                os.killpg(browser.pid, signal.SIGKILL)
                site.shutdown()
