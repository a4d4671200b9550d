# An eventually consistent store of three nodes on one machine:
#
#   docker compose --file deploy/kvs/docker-compose.yml up --build --detach
#   curl -X PUT http://localhost:8081/kv/greeting -d '"hello"'
#   curl http://localhost:8083/kv/greeting
#
# Every node has all three as its seeds, so they may start in any order, and one that lost its volume rejoins.

x-node: &node
  image: ${CONURE_IMAGE:-conuredb}
  build: ../..
  command: [kvs, /etc/kvs.yaml]
  restart: unless-stopped
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-environment: &environment
  # If empty, peers are not authenticated, which is safe only on a trusted network.
  CONURE_CLUSTER_SECRET: ${CONURE_CLUSTER_SECRET:-}
  # The image sets this for the default mode.
  CONURE_RAFT_ADDR: ""

services:
  node1:
    <<: *node
    environment:
      <<: *environment
      CONURE_NODE_ID: node1
      CONURE_HTTP_ADVERTISE_ADDR: http://node1:8081
    ports: ["127.0.0.1:8081:8081"]
    volumes: ["node1:/data", "./container.yaml:/etc/kvs.yaml:ro"]

  node2:
    <<: *node
    environment:
      <<: *environment
      CONURE_NODE_ID: node2
      CONURE_HTTP_ADVERTISE_ADDR: http://node2:8081
    ports: ["127.0.0.1:8082:8081"]
    volumes: ["node2:/data", "./container.yaml:/etc/kvs.yaml:ro"]

  node3:
    <<: *node
    environment:
      <<: *environment
      CONURE_NODE_ID: node3
      CONURE_HTTP_ADVERTISE_ADDR: http://node3:8081
    ports: ["127.0.0.1:8083:8081"]
    volumes: ["node3:/data", "./container.yaml:/etc/kvs.yaml:ro"]

volumes:
  node1:
  node2:
  node3:
