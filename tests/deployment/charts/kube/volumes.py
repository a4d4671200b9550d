"""A provisioner of volumes. Like the default classes of the large providers, it waits until a pod needs the claim, and
then creates the volume in that pod's zone. It enforces no sizes.
"""

import logging
import time
from typing import cast

from lightkube import ApiError, Client
from lightkube.models.meta_v1 import ObjectMeta
from lightkube.resources.core_v1 import (
    Namespace,
    Node,
    PersistentVolume,
    PersistentVolumeClaim,
    PersistentVolumeClaimStatus,
)
from lightkube.resources.storage_v1 import StorageClass
from lightkube.types import PatchType

from .machine import ZONE_LABEL
from .processes import setting

# The volumes of the last class can be used in any zone.
CLASSES = ["standard", "fast-ssd", "regional"]
# An annotation of a namespace: the claims that get no volume for now, so that their pods cannot start.
WITHHELD = "tests/withheld"


def provision_forever() -> None:
    client = Client()
    for name in CLASSES:
        annotations = {"storageclass.kubernetes.io/is-default-class": str(name == CLASSES[0]).lower()}
        client.create(
            StorageClass(
                metadata=ObjectMeta(name=name, annotations=annotations),
                provisioner="tests/folders",
                allowVolumeExpansion=True,
                volumeBindingMode="WaitForFirstConsumer",
            )
        )
    while True:
        try:
            for claim in client.list(PersistentVolumeClaim, namespace="*"):
                _provide(client, claim)
        except ApiError as error:
            logging.warning("providing a volume: %s", error)
        time.sleep(0.5)


def _provide(client: Client, claim: PersistentVolumeClaim) -> None:
    """Creates the volume of a scheduled claim, or expands a bound claim to its requested size."""
    assert claim.metadata and claim.spec and claim.spec.resources and claim.spec.resources.requests and claim.status
    name, namespace, uid = claim.metadata.name, claim.metadata.namespace, claim.metadata.uid
    assert name and namespace
    capacity = {"storage": claim.spec.resources.requests["storage"]}
    if claim.status.phase == "Bound" and claim.status.capacity != capacity:
        grown = {"status": {"capacity": capacity}}
        client.patch(PersistentVolumeClaimStatus, name, grown, namespace=namespace, patch_type=PatchType.MERGE)
    node = (claim.metadata.annotations or {}).get("volume.kubernetes.io/selected-node")
    folder = setting("WORK") / "volumes" / f"{name}-{uid}"
    if not node or folder.exists():
        return
    if name in client.get(Namespace, namespace).to_dict()["metadata"].get("annotations", {}).get(WITHHELD, "").split():
        return
    zone = client.get(Node, node).to_dict()["metadata"]["labels"][ZONE_LABEL]
    is_regional = claim.spec.storageClassName == CLASSES[-1]
    place = {"key": ZONE_LABEL} | ({"operator": "Exists"} if is_regional else {"operator": "In", "values": [zone]})
    # Like a new file system, it belongs to root.
    (folder / "lost+found").mkdir(mode=0o700, parents=True)
    spec = {
        "accessModes": claim.spec.accessModes,
        "capacity": capacity,
        "claimRef": {"name": name, "namespace": namespace, "uid": uid},
        "local": {"path": str(folder)},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [place]}]}},
        "storageClassName": claim.spec.storageClassName,
    }
    volume = PersistentVolume.from_dict({"metadata": {"name": f"pv-{uid}"}, "spec": spec})
    client.create(cast(PersistentVolume, volume))
