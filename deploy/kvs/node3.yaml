# Joins through whichever of the other two nodes responds.
node_id: node3
port: 8083
seed_nodes: ["127.0.0.1:8081", "127.0.0.1:8082"]
