"""Container images, in an archive that containerd imports."""

import hashlib
import json
import shutil
import tarfile
from pathlib import Path

from .processes import setting, sh

PAUSE = "localhost/pause:1"
SEARCH_PATH = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


class Archive:
    """Images in the format of `docker save`."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir()
        self._folder = folder
        self._digests: dict[str, str] = {}
        self._manifest: list[dict[str, object]] = []
        (folder / "debian.tar").symlink_to(setting("TOOLS") / "debian.tar")
        self.add_layer("pause", f"cp {shutil.which('catatonit')} pause")
        self.add_image([PAUSE], ["pause"], {"Entrypoint": ["/pause", "-P"], "User": "65535:65535"})

    def add_layer(self, name: str, script: str) -> None:
        """Adds a layer with the files that `script` creates in its working directory."""
        sh(f"cd {self._folder}; mkdir {name}; (cd {name}; {script}); tar -C {name} -cf {name}.tar .; rm -r {name}")

    def add_image(self, names: list[str], layers: list[str], config: dict[str, object]) -> None:
        file = f"{len(self._manifest)}.json"
        root = {"type": "layers", "diff_ids": [self._digest(layer) for layer in layers]}
        architecture = sh("dpkg --print-architecture").strip()
        document = {"architecture": architecture, "os": "linux", "config": config, "rootfs": root}
        (self._folder / file).write_text(json.dumps(document))
        self._manifest.append({"Config": file, "RepoTags": names, "Layers": [f"{layer}.tar" for layer in layers]})

    def add_conuredb(self, names: list[str], user: str = "conure") -> None:
        """Adds an image with the files and the settings of the last stage of the Dockerfile."""
        self.add_layer(
            "conuredb",
            f"""
            install -D -t usr/local/bin {setting("PROGRAMS")}/{{conure-db,conuresh}}
            ln -s conure-db usr/local/bin/etcd
            tar -xf ../debian.tar ./etc/passwd ./etc/group
            echo conure:x:10001:10001::/data:/usr/sbin/nologin >>etc/passwd
            echo conure:x:10001: >>etc/group
            install -d -o 10001 -g 10001 -m 0750 data""",
        )
        self.add_image(names, ["debian", "conuredb"], _conuredb_config(user))

    def add_broken_conuredb(self, name: str) -> None:
        """Adds an image whose node fails to start. It needs the layer of `add_conuredb`."""
        self.add_layer("broken", "mkdir -p usr/local/bin; ln -s /usr/bin/false usr/local/bin/conure-db")
        self.add_image([name], ["debian", "conuredb", "broken"], _conuredb_config("conure"))

    def write(self) -> Path:
        (self._folder / "manifest.json").write_text(json.dumps(self._manifest))
        path = self._folder.with_suffix(".tar")
        with tarfile.open(path, "w", dereference=True) as archive:
            for file in self._folder.iterdir():
                archive.add(file, file.name)
        shutil.rmtree(self._folder)
        return path

    def _digest(self, layer: str) -> str:
        if layer not in self._digests:
            with (self._folder / f"{layer}.tar").open("rb") as file:
                self._digests[layer] = f"sha256:{hashlib.file_digest(file, 'sha256').hexdigest()}"
        return self._digests[layer]


def _conuredb_config(user: str) -> dict[str, object]:
    return {
        "Env": [SEARCH_PATH, "CONURE_DATA_DIR=/data", "CONURE_RAFT_ADDR=:7001", "CONURE_TRUST_GATEWAY=true"],
        "User": user,
        "WorkingDir": "/data",
        "Volumes": {"/data": {}},
        "Entrypoint": ["conure-db"],
    }
