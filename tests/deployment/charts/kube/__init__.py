"""A Kubernetes cluster without a container engine, for testing the charts.

The control plane is real: unmodified kube-apiserver, kube-controller-manager, kube-scheduler, Helm and kubectl
(`plane.py`), with their state stored in ConureDB through the etcd API. Kubernetes itself therefore decides the order in
which pods are replaced, enforces disruption budgets, handles failed Jobs and rejects changes to immutable fields. This
package simulates the kubelet and the container engine, as far as the charts need them:

    agent.py      watches for scheduled pods and starts a worker for each
    pod.py        the pod lifecycle: containers, probes, restarts and termination
    container.py  a container: a process in its own namespaces, with a read-only root
    volumes.py    volume claims as directories, Secrets as files
    network.py    an IP address for each pod, on one bridge
    names.py      DNS for Services and pods
    logs.py       the log endpoint that `kubectl logs` and Helm read

Everything runs in network, mount and PID namespaces that `tests/deployment/charts.sh` creates, and is destroyed
when that script exits. Nothing is reachable from outside, so fixed ports are safe.

Not simulated: images (a tag maps to a directory of binaries), memory and CPU limits, network policies, and the virtual
IPs of Services, whose names resolve directly to the ready pods.
"""
