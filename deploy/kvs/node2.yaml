# Joins the store of node1.
node_id: node2
port: 8082
seed_nodes: ["127.0.0.1:8081"]
