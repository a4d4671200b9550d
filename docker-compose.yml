# A cluster of three nodes on one machine:
#
#   docker-compose up --build --detach        (or: docker compose up …)
#   curl -X PUT 'http://localhost:8081/kv?key=greeting' -d hello
#   curl 'http://localhost:8083/kv?key=greeting'
#   etcdctl --endpoints localhost:23791,localhost:23792,localhost:23793 get greeting
#   docker-compose exec node1 conuresh
#
# Until it has users, the cluster serves only this machine. Other containers need a user
# (`docker-compose exec node1 conuresh user add ada --admin`), or CONURE_OPEN=true.
#
# All nodes have the same CONURE_CLUSTER. The first node in the list bootstraps the cluster once the others have
# confirmed that they belong to none, and they then join it, so nodes may start in any order. A node that lost its
# volume rejoins, even the first one. A node with data on its volume is already a member, and neither bootstraps nor
# joins.
#
# Nodes advertise their service names, which Docker's DNS resolves only inside this network. A client outside reaches
# each node at its published port, and any node serves any request. Only redirects (?redirect=true) and etcd's member
# list contain addresses that such a client cannot resolve. If you need those, set CONURE_HTTP_ADVERTISE_ADDR and
# CONURE_ETCD_ADVERTISE_URL to addresses that both clients and nodes can reach.

x-container: &container
  image: ${CONURE_IMAGE:-conuredb}
  build: .
  # It writes only to its volume and needs no root privileges.
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *container
  depends_on:
    secret: { condition: service_completed_successfully }
  # A node that exits after a disk failure or another error restarts and recovers from its log.
  restart: unless-stopped
  # Time between SIGTERM and SIGKILL, to drain requests, transfer leadership and write a checkpoint.
  stop_grace_period: 30s

x-environment: &environment
  CONURE_CLUSTER: node1:7001,node2:7001,node3:7001
  CONURE_CLUSTER_SECRET_FILE: /run/cluster/secret
  CONURE_OPEN: ${CONURE_OPEN:-}
  CONURE_ETCD_ADDR: ":2379"
  CONURE_LOG_LEVEL: ${CONURE_LOG_LEVEL:-info}

services:
  # Stores the secret with which nodes authenticate each other: CONURE_CLUSTER_SECRET, or a random one at the first start.
  secret:
    <<: *container
    entrypoint: [sh, -euc]
    command:
      - |
        umask 077
        if [ -n "$$SECRET" ]; then printf %s "$$SECRET" >secret; fi
        [ -s secret ] || head -c 32 /dev/urandom | base64 >secret
    environment:
      SECRET: ${CONURE_CLUSTER_SECRET:-}
    healthcheck: { disable: true }
    volumes: ["secret:/data"]

  node1:
    <<: *node
    environment:
      <<: *environment
      CONURE_NODE_ID: node1
      CONURE_RAFT_ADVERTISE_ADDR: node1:7001
      CONURE_HTTP_ADVERTISE_ADDR: http://node1:8081
      CONURE_ETCD_ADVERTISE_URL: http://node1:2379
    # On loopback, because some container engines make every client look like this machine. Port 2379 stays free for an etcd.
    ports: ["127.0.0.1:8081:8081", "127.0.0.1:23791:2379"]
    volumes: ["node1:/data", "secret:/run/cluster:ro"]

  node2:
    <<: *node
    environment:
      <<: *environment
      CONURE_NODE_ID: node2
      CONURE_RAFT_ADVERTISE_ADDR: node2:7001
      CONURE_HTTP_ADVERTISE_ADDR: http://node2:8081
      CONURE_ETCD_ADVERTISE_URL: http://node2:2379
    ports: ["127.0.0.1:8082:8081", "127.0.0.1:23792:2379"]
    volumes: ["node2:/data", "secret:/run/cluster:ro"]

  node3:
    <<: *node
    environment:
      <<: *environment
      CONURE_NODE_ID: node3
      CONURE_RAFT_ADVERTISE_ADDR: node3:7001
      CONURE_HTTP_ADVERTISE_ADDR: http://node3:8081
      CONURE_ETCD_ADVERTISE_URL: http://node3:2379
    ports: ["127.0.0.1:8083:8081", "127.0.0.1:23793:2379"]
    volumes: ["node3:/data", "secret:/run/cluster:ro"]

volumes:
  secret:
  node1:
  node2:
  node3:
