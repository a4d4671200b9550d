# The configuration of all nodes of docker-compose.yml. Variables give each its name and its address.
bind_address: 0.0.0.0
port: 8081
data_dir: /data
seed_nodes: ["node1:8081", "node2:8081", "node3:8081"]
