"""`python -m kube COMMAND…` starts the cluster, runs the command, and exits with its status."""

import subprocess
import sys
import threading
import tomllib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from .images import Archive
from .machine import SERVICES, Machine, create_network
from .plane import start_plane
from .processes import setting, sh
from .volumes import provision_forever

MACHINES = 3
REPOSITORY = "docker.io/conuredb/conuredb"


def build_images() -> Path:
    manifest = tomllib.loads((Path(__file__).parents[4] / "Cargo.toml").read_text())
    archive = Archive(setting("WORK") / "images")
    archive.add_conuredb([f"{REPOSITORY}:{tag}" for tag in [manifest["package"]["version"], "next", "v1.0.0"]])
    archive.add_broken_conuredb(f"{REPOSITORY}:broken")
    return archive.write()


def main() -> int:
    create_network()
    machines = [Machine(number + 1) for number in range(MACHINES)]
    with ThreadPoolExecutor() as executor:
        plane, images = executor.submit(start_plane), build_images()
        for machine in machines:
            machine.install()
            machine.boot()
            machine.import_images(images)
        plane.result()
        list(executor.map(Machine.join, machines))
    # The first machine is the load balancer of the tests' clients.
    sh(f"ip route add {SERVICES} via {machines[0].address}")
    threading.Thread(target=provision_forever, daemon=True).start()
    return subprocess.run(sys.argv[1:]).returncode


sys.exit(main())
