# Three local nodes in metaStore mode (docs/METASTORE.md), for goreman, honcho or foreman:
#   cargo build --release --bin conure-db && goreman start
store1: target/release/conure-db metastore --id 1 --cluster http://127.0.0.1:12379,http://127.0.0.1:22379,http://127.0.0.1:32379 --port 12380
store2: target/release/conure-db metastore --id 2 --cluster http://127.0.0.1:12379,http://127.0.0.1:22379,http://127.0.0.1:32379 --port 22380
store3: target/release/conure-db metastore --id 3 --cluster http://127.0.0.1:12379,http://127.0.0.1:22379,http://127.0.0.1:32379 --port 32380
