# Lists the recipes.
default:
    @just --list

# Runs the checks of CI by default, or `quick`, `full` or the named steps. Installs nothing.
check *steps:
    .ci/run {{steps}}

# Installs the programs that the gate needs (`full` for all steps). Needs root for Debian packages.
setup *mode:
    .ci/setup {{mode}}

# Runs the tests that need nothing but Rust and a C compiler.
test:
    cargo test --workspace --locked

# Simulates clusters under faults, once per seed.
sim seeds="2000":
    cargo run --release --locked -p conure-sim -- --seeds {{seeds}}

# Fuzzes a target of fuzz/ (listed in docs/TESTING.md). Needs the nightly toolchain and cargo-fuzz.
fuzz target seconds="60":
    RUSTFLAGS='--cfg tokio_unstable' cargo +nightly fuzz run {{target}} -- -max_total_time={{seconds}}

# Tests the cluster of docker-compose.yml with kills and restarts.
compose:
    cargo build --release --locked
    tests/deployment/compose.sh

# Builds and tests the RocksDB storage engine (docs/METASTORE.md).
rocksdb:
    tests/cluster/rocksdb.sh

# Formats the code.
fmt:
    cargo fmt
