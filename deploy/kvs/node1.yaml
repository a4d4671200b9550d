# The first of three KVS nodes on one machine: conure-db kvs node1.yaml
node_id: node1
port: 8081
seed_nodes: []
