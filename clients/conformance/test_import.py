"""The shell's import through a proxy that limits request bodies."""

import json
import subprocess

from nodes import BIN, nginx, running


def test_import_splits_batches_that_a_proxy_refuses(tmp_path):
    values = {f"bitmap/{number:02}": "\0" * 8192 + str(number) for number in range(99)}
    file = tmp_path / "keys.ndjson"
    file.write_text("".join(json.dumps({"key": key, "value": value}) + "\n" for key, value in values.items()))
    with running(tmp_path, size=1) as nodes, nginx(nodes, max_body_size="128k") as url:
        subprocess.run([BIN / "conuresh", "--server", url, "--timeout", "60s", "import", file], check=True)
        assert {item["key"]: item["value"] for item in nodes[0].get("/kv?prefix=")["items"]} == values
