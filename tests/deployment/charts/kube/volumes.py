"""Volumes as directories: persistent volume claims, which outlive their pods, and Secrets."""

import base64
import os
from pathlib import Path
from typing import Any

from lightkube import ApiError, Client
from lightkube.models.core_v1 import HostPathVolumeSource, ObjectReference, PersistentVolumeSpec
from lightkube.models.meta_v1 import ObjectMeta
from lightkube.resources.core_v1 import PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimStatus, Secret
from lightkube.resources.storage_v1 import StorageClass
from lightkube.types import PatchType

DEFAULT_CLASS, OTHER_CLASS = "folders", "fast-ssd"


def create_classes(client: Client) -> None:
    for name in [DEFAULT_CLASS, OTHER_CLASS]:
        is_default = str(name == DEFAULT_CLASS).lower()
        metadata = ObjectMeta(name=name, annotations={"storageclass.kubernetes.io/is-default-class": is_default})
        client.create(StorageClass(metadata=metadata, provisioner="rehearsal/folders", allowVolumeExpansion=True))


def provide(client: Client, folder: Path, claim: PersistentVolumeClaim) -> None:
    """Provisions a volume for a pending claim, or expands a bound claim to its requested size."""
    assert claim.metadata and claim.spec and claim.spec.resources and claim.spec.resources.requests and claim.status
    assert claim.metadata.name and claim.metadata.uid
    size = claim.spec.resources.requests["storage"]
    if claim.status.phase == "Bound" and claim.status.capacity != {"storage": size}:
        grown = {"status": {"capacity": {"storage": size}}}
        name, namespace = claim.metadata.name, claim.metadata.namespace
        client.patch(PersistentVolumeClaimStatus, name, grown, namespace=namespace, patch_type=PatchType.MERGE)
    if claim.status.phase != "Pending" or claim.spec.volumeName:
        return
    name = f"volume-{claim.metadata.uid}"
    (folder / name).mkdir(exist_ok=True)
    spec = PersistentVolumeSpec(
        accessModes=claim.spec.accessModes,
        capacity={"storage": size},
        claimRef=ObjectReference(name=claim.metadata.name, namespace=claim.metadata.namespace, uid=claim.metadata.uid),
        hostPath=HostPathVolumeSource(path=str(folder / name)),
        persistentVolumeReclaimPolicy="Retain",
        storageClassName=claim.spec.storageClassName,
    )
    try:
        client.create(PersistentVolume(metadata=ObjectMeta(name=name), spec=spec))
    except ApiError as error:
        if error.status.reason != "AlreadyExists":
            raise


def folder_of(client: Client, namespace: str, volume: dict[str, Any], group: int, scratch: Path) -> Path | None:
    """Returns a volume's directory, accessible to the pod's group, or `None` if it is not available yet."""
    match volume:
        case {"persistentVolumeClaim": {"claimName": name}}:
            claim = client.get(PersistentVolumeClaim, name, namespace=namespace)
            if not (claim.spec and claim.spec.volumeName and claim.status and claim.status.phase == "Bound"):
                return None
            bound = client.get(PersistentVolume, claim.spec.volumeName)
            assert bound.spec and bound.spec.hostPath
            folder = Path(bound.spec.hostPath.path)
            os.chown(folder, 0, group)
            folder.chmod(0o2775)
            return folder
        case {"secret": source}:
            return _secret(client, namespace, source, group, scratch / volume["name"])
    raise NotImplementedError(f"unsupported volume: {volume}")


def read_secret(client: Client, namespace: str, name: str) -> dict[str, bytes]:
    data = client.get(Secret, name, namespace=namespace).data or {}
    return {key: base64.b64decode(value) for key, value in data.items()}


def _secret(client: Client, namespace: str, source: dict[str, Any], group: int, folder: Path) -> Path | None:
    folder.mkdir(exist_ok=True)
    try:
        data = read_secret(client, namespace, source["secretName"])
    except ApiError as error:
        if error.status.code != 404:
            raise
        return folder if source.get("optional") else None
    items = source.get("items") or [{"key": key, "path": key} for key in data]
    for item in items:
        file = folder / item["path"]
        file.write_bytes(data[item["key"]])
        os.chown(file, 0, group)
        file.chmod(source.get("defaultMode", 0o644))
    return folder
