"""A Kubernetes cluster from packages, for testing the charts. It needs no container engine and no registry.

The API server, the controllers, the scheduler, CoreDNS, and on each machine the kubelet, kube-proxy and containerd are
the real programs. ConureDB stores their state through etcd's API.

    __main__.py   starts the cluster, and runs a command in it
    plane.py      the control plane and DNS
    machine.py    a machine: its namespaces, its container runtime and its kubelet
    images.py     container images, built from a Debian root file system and binaries
    volumes.py    a provisioner of volumes that bind late and belong to a zone
    processes.py  running programs, and waiting for conditions

Everything runs in the namespaces and cgroups that `tests/deployment/charts.sh` creates, and ends with that script. The
host's settings do not change, and nothing is reachable from outside, so fixed ports are safe.
"""
