# shellcheck shell=bash
# The steps of .ci/run. The step `some-name` is the function `step_some_name`. Each step builds what it needs, so it can run alone.

# shellcheck source=tests/harness/python.sh
. tests/harness/python.sh

# ---- Builds

# Runs the README's test command with the slow tests and the settings for a whole run. Tests of real nodes also wait, so two
# run on each core.
cargo_test() {
    RUST_TEST_THREADS=${RUST_TEST_THREADS:-$((2 * $(nproc)))} cargo test --workspace --locked --features slow-tests \
        --config .ci/optimized.toml "$@" | tee --append "$WORK/tests.log"
}

# Builds the debug programs as the tests do. `cargo build` would select other features of the dependencies and compile them again.
build_debug() { [[ ${is_built:-} ]] || cargo_test --quiet --no-run; }

step_build() { build_debug; }

build_release() {
    cargo build --release --locked --quiet --workspace --bin conure-db --bin conuresh --bin conure-sim --bin conure-soak
}

# Runs the simulator with planted bugs compiled in, and with openraft checking its whole state at every access.
checking_simulator() {
    local program=$WORK/conure-sim-checking
    if [[ ! -x $program ]]; then
        cargo build --release --locked --quiet --workspace --bin conure-sim --features conure-sim/planted-bugs \
            --config profile.release.package.validit.debug-assertions=true
        # The ordinary build has the same file name.
        cp "$RELEASE/conure-sim" "$program"
    fi
    "$program" "$@"
}

# Changes to the directory of an npm package, and installs its dependencies.
enter_npm_package() {
    needs node npm
    cd "$1" || exit
    npm ci --no-audit --no-fund --ignore-scripts --prefer-offline --loglevel=error
}

# conda_packages NAME PROGRAM PACKAGE…: installs packages of conda-forge into $CACHE/NAME, unless that has PROGRAM, and puts
# them first on the PATH.
conda_packages() {
    local prefix=$CACHE/$1 program=$2
    shift 2
    if [[ ! -x $prefix/bin/$program ]]; then
        command -v micromamba >/dev/null || skip "micromamba, which fetches $*, is not installed"
        micromamba create --yes --override-channels --channel conda-forge --prefix "$prefix" "$@" >/dev/null
    fi
    PATH=$prefix/bin:$PATH
}

# ---- Ignored tests
#
# The reason of an ignored test selects the step that runs it: `needs PROGRAM…`, `needs root` or `long: …`.
# tests/architecture refuses other reasons.

# Prints the name of each ignored test and its reason.
ignored_tests() {
    find src tests crates -name '*.rs' -exec awk '
        /^ *#\[ignore = "/ { split($0, quoted, "\""); reason = quoted[2] }
        reason != "" && match($0, /fn [a-z0-9_]+/) { print substr($0, RSTART + 3, RLENGTH - 3), reason; reason = "" }
    ' {} +
}

# Runs the ignored tests with these names.
run_ignored() {
    (($#)) || skip 'none of its tests can run here'
    cargo_test --no-fail-fast --tests -- --ignored "$@"
}

may_mount() { unshare --mount mount -t tmpfs gate "$WORK" 2>/dev/null; }

# ---- Static checks

step_format() { cargo fmt --all --check; }

step_scripts() {
    needs shellcheck
    find .ci charts deploy tests -type f \( -name '*.sh' -o -path '.ci/*' ! -name '*.toml' \) -exec shellcheck --external-sources {} +
}

step_workflows() {
    command -v actionlint >/dev/null || conda_packages actionlint actionlint actionlint
    actionlint .github/workflows/*.yml
}

# Lints the code with and without each feature. `rocksdb` has its own step.
step_lints() {
    cargo clippy --workspace --all-targets --locked --quiet -- -D warnings
    cargo clippy --workspace --all-targets --locked --quiet --features portable,conure-sim/planted-bugs,conure-bench/bench-peers \
        -- -D warnings
}

# Checks that `cargo demo` and the tests select the same features of every crate, so that they share one build.
step_features() {
    local list=(cargo tree --locked --quiet --prefix none --no-dedupe --format '{p} {f}')
    "${list[@]}" --package conuredb --features dev --edges normal,no-proc-macro | sort --unique >"$WORK/demo-features"
    "${list[@]}" --workspace --edges normal,dev,no-proc-macro | sort --unique >"$WORK/test-features"
    if comm -23 "$WORK/demo-features" "$WORK/test-features" | grep .; then
        echo 'The tests enable other features of these crates. Add those to the feature "dev" in Cargo.toml.' >&2
        return 1
    fi
}

# Lints the RocksDB engine, which no other step of the default run compiles. Naming a library directory avoids building RocksDB
# itself; nothing is linked, so it need not be there.
step_rocksdb_lints() {
    [[ ${LIBCLANG_PATH:-} ]] || dpkg --status libclang-dev &>/dev/null || skip 'libclang is not installed (see .ci/setup)'
    ROCKSDB_LIB_DIR=/usr/lib cargo clippy --package conure-storage --features rocksdb --locked --quiet -- -D warnings
}

step_go_lints() {
    needs go
    tests/conformance/run.sh lint
}

step_python_lints() {
    needs python3
    python3 -c 'import ensurepip, venv' || skip 'Python cannot create a virtual environment (see .ci/setup)'
    cd tests/deployment/charts || exit
    use_python_environment requirements.txt
    local sources=(. ../guest ../../cluster/distant_client.py ../../conformance/patroni.py ../../compatibility/rust_api ../../../crates/bench/report ../../../deploy/manual)
    ruff check --quiet --no-cache --config pyproject.toml "${sources[@]}" ../installers
    ruff format --quiet --no-cache --config pyproject.toml --check "${sources[@]}" ../installers
    mypy --no-error-summary "${sources[@]}"
}

step_console_lints() {
    enter_npm_package console
    npm run --silent lint
}

step_docs() { RUSTDOCFLAGS='-D warnings' cargo doc --workspace --no-deps --locked --quiet; }

step_api() {
    needs cargo-semver-checks python3
    tests/compatibility/rust_api/check.sh 0.8.0
}

step_dependencies() {
    needs cargo-deny
    cargo deny --workspace --locked check bans licenses sources
    if cargo deny fetch db 2>/dev/null; then
        cargo deny --workspace --locked check advisories
    else
        note_skipped 'advisories, because their database cannot be fetched'
    fi
}

# ---- Tests

step_fast_tests() {
    cargo test --workspace --locked --features slow-tests --no-fail-fast --lib --bins --test architecture
    cargo test --workspace --locked --features slow-tests --test integration -- docs:: http::contract::
}

# Runs the README's test command with optimized libraries. It must need nothing but Rust and a C compiler.
# Every program listed in an `#[ignore = "needs …"]` attribute is shadowed on the PATH by a stub that fails.
step_tests() {
    local program
    mkdir "$WORK/hidden"
    for program in $(ignored_tests | awk '$2 == "needs" { for (i = 3; i <= NF; i++) print $i }' | sort --unique); do
        printf '#!/bin/sh\necho "a test that runs %s must be marked as ignored" >&2\nexit 127\n' "$program" >"$WORK/hidden/$program"
        chmod +x "$WORK/hidden/$program"
    done
    PATH=$WORK/hidden:$PATH cargo_test --no-fail-fast
}

# The same without optimization, as a new user runs it. Stacks are deeper and nodes slower.
step_unoptimized_tests() { cargo test --workspace --locked --no-fail-fast --features slow-tests; }

step_tool_tests() {
    local name verb programs program names=()
    while read -r name verb programs; do
        [[ $verb == needs ]] || continue
        for program in $programs; do
            case $program in
                # The steps `compare` and `upgrade` build etcd and the released versions, and run these tests.
                etcd | conure-db) continue 2 ;;
                # The step `s3` runs these.
                weed | rclone | azurite) continue 2 ;;
                root) may_mount && continue ;;
                fuse) [[ -c /dev/fuse ]] && { : </dev/fuse; } 2>/dev/null && continue ;;
                *) is_installed "$program" && continue ;;
            esac
            note_skipped "$name needs $program"
            continue 2
        done
        names+=("$name")
    done < <(ignored_tests)
    run_ignored "${names[@]}"
}

step_long_tests() {
    local names
    mapfile -t names < <(ignored_tests | awk '$2 == "long:" { print $1 }')
    run_ignored "${names[@]}"
}

step_s3() {
    PATH=$PATH:$CACHE/azurite/node_modules/.bin
    if ! command -v weed >/dev/null || ! command -v rclone >/dev/null; then
        conda_packages s3 weed seaweedfs rclone
    fi
    if ! command -v azurite-blob >/dev/null; then
        command -v npm >/dev/null || skip 'neither Azurite nor npm, which fetches it, is installed'
        npm install --silent --prefix "$CACHE/azurite" azurite@3.38.0
    fi
    cargo_test --test integration -- --ignored continuous::disasters
}

step_upgrade() {
    CONURE_DB_0_8=$(tests/compatibility/build-release.sh 0.8.0)
    export CONURE_DB_0_8
    cargo_test --test integration -- compatibility:: --ignored --nocapture
    test_clients -k test_upgrade_from
}

# Tests `cargo install --git`, and applications that depend on the crates, from outside the checkout.
step_outside() { tests/deployment/outside.sh; }

step_rocksdb() {
    [[ ${ROCKSDB_LIB_DIR:-} || -d /usr/include/rocksdb ]] || skip 'RocksDB is not installed (see .ci/setup)'
    tests/cluster/rocksdb.sh
}

# Runs tests with the system calls that are used on macOS, with its limit on open files, and like there with a temporary
# directory behind a symbolic link.
step_portable_tests() {
    mkdir -p "$WORK/private"
    ln -sfn private "$WORK/var"
    local test=(cargo_test --no-fail-fast --features portable)
    "${test[@]}" --lib --test integration --quiet --no-run
    ulimit -Sn 256
    TMPDIR=$WORK/var "${test[@]}" --lib
    TMPDIR=$WORK/var "${test[@]}" --test integration -- cluster:: programs::demo::
}

# Type-checks the binaries and all tests for macOS. Zig compiles the C code of the dependencies.
step_macos_check() {
    needs python3 rustup
    rustup target add aarch64-apple-darwin || skip "Rust's standard library for macOS cannot be fetched"
    python3 -m venv "$CACHE/zig"
    PATH=$CACHE/zig/bin:$PATH
    pip install --quiet --disable-pip-version-check cargo-zigbuild==0.25.1 ziglang==0.17.1
    cargo-zigbuild check --workspace --all-targets --locked --quiet --keep-going --target aarch64-apple-darwin
}

step_macos() {
    (step_portable_tests)
    step_macos_check
}

# ---- Simulation

step_short_simulation() {
    build_debug
    "$DEBUG/conure-sim" --from 100 --seeds 40 --json
    "$DEBUG/conure-sim" replicas --seeds 10 --json
}

step_simulation() {
    build_release
    "$RELEASE/conure-sim" --seeds 2000 --json
}

step_determinism() { checking_simulator repeat --seeds 60 --json; }

step_planted_bugs() {
    mkdir -p "$CACHE"
    checking_simulator planted --known-seeds "$CACHE/planted-seeds.json" --json
}

step_kvs_simulation() {
    build_release
    "$RELEASE/conure-sim" rules --seeds 12000
    "$RELEASE/conure-sim" rules --prove
    "$RELEASE/conure-sim" rules --stores --seeds 1000
    "$RELEASE/conure-sim" replicas --seeds 1000 --json
}

step_crash_images() {
    build_release
    "$RELEASE/conure-sim" crash --images 50000
    "$RELEASE/conure-sim" flips --flips 10000
}

# ---- Real processes

step_soak() {
    is_installed strace || note_skipped 'the fault fsync_error needs strace'
    is_installed faketime || note_skipped 'the fault clock_jump needs faketime'
    may_mount || note_skipped 'full disks and power cuts need root'
    build_release
    "$RELEASE/conure-soak" --faults 60 --ops 50000 --json
    "$RELEASE/conure-soak" --production --upgrade-from "$(tests/compatibility/build-release.sh 0.8.0 release)" --seconds 1200 --json
}

step_partitions() {
    needs ip
    { ip netns add conure-gate && ip netns del conure-gate; } 2>/dev/null || skip 'network namespaces cannot be created (they need root)'
    build_release
    tests/cluster/partition.sh
    tests/cluster/silence.sh 3
    unshare --net python3 tests/cluster/distant_client.py "$RELEASE"
}

# Runs the memory tests at full size, with each node in a cgroup of its own.
step_memory() {
    local own group status=0
    if own=$(grep --max-count=1 --extended-regexp '^[0-9]+:memory:' /proc/self/cgroup); then
        group=/sys/fs/cgroup/memory${own#*:memory:}/conuredb-$$
    else
        # Under cgroup v2, only the root may have both processes and limited children.
        group=/sys/fs/cgroup/conuredb-$$
    fi
    mkdir "$group" 2>/dev/null || skip 'no cgroup can be created (that needs root, and a writable /sys/fs/cgroup)'
    if [[ ! -e $group/memory.limit_in_bytes ]] && ! { echo +memory >"$group/cgroup.subtree_control"; } 2>/dev/null; then
        rmdir "$group"
        skip 'new cgroups have no memory controller'
    fi
    CONUREDB_TEST_CGROUP=$group cargo_test --test integration -- etcd::memory:: --test-threads=1 --nocapture || status=$?
    find "$group" -depth -type d -delete
    return "$status"
}

step_guest() {
    local reason
    reason=$(tests/deployment/guest.sh --check 2>&1) || skip "$reason"
    build_release
    tests/deployment/guest.sh "$RELEASE"
}

step_short_conformance() {
    needs go
    build_debug
    tests/conformance/run.sh short "$DEBUG"
}

step_conformance() {
    needs go
    build_release
    tests/conformance/run.sh full "$RELEASE"
}

step_etcd_suites() {
    needs go ip curl
    needs_namespaces
    build_release
    tests/conformance/run.sh upstream "$RELEASE"
}

# Runs the console's unit tests, and the browser tests whose names match PATTERN.
test_console() {
    needs chromium
    build_debug
    enter_npm_package console
    npm test --silent
    CONURE_BIN=$DEBUG node --test --test-reporter=spec --test-concurrency=1 --test-name-pattern="$1" tests/pages/*.test.js
}

step_short_console() { test_console '^short:'; }

step_console() { test_console .; }

step_compare() {
    needs go etcdctl
    build_release
    PATH=$(tests/conformance/etcd.sh):$PATH
    CONURE_COMPARE_PROGRAM=$RELEASE/conure-db CONURE_COMPARE_PAIRS=4 CONURE_COMPARE_REQUESTS=25000 \
        cargo_test --test integration --test bench -- compare comparison --ignored --nocapture
}

needs_kubernetes() {
    command -v micromamba >/dev/null || command -v kube-apiserver >/dev/null ||
        skip 'neither the Kubernetes binaries nor micromamba, which fetches them, are installed'
}

step_apiserver() {
    needs go
    needs_kubernetes
    build_release
    tests/conformance/run.sh apiserver "$RELEASE"
}

step_applications() {
    needs go
    conda_packages applications vault vault=2.0 coredns=1.8 traefik=3.7
    build_debug
    tests/conformance/run.sh applications "$DEBUG"
}

step_jetcd() {
    needs javac mvn
    build_debug
    tests/conformance/jetcd/run.sh "$DEBUG/conure-db" etcd
}

test_clients() {
    needs python3 node npm go etcdctl chromium tmux curl nginx
    build_debug
    tests/client/libraries.sh "$DEBUG" "$@"
}

step_short_clients() { test_clients -m 'not long' --numprocesses 2 --dist loadfile; }

step_clients() { test_clients; }

step_containers() {
    [[ $(id -u) == 0 ]] || skip 'building the base image needs root'
    needs docker debootstrap
    build_release
    tests/deployment/compose.sh "$RELEASE"
}

needs_manual_tools() {
    needs python3 npm go
    command -v mdbook >/dev/null || conda_packages mdbook mdbook mdbook=0.5.2
}

step_manual() {
    needs_manual_tools
    deploy/manual.sh
}

step_artifacts() {
    needs cargo-deb
    needs_manual_tools
    command -v helm >/dev/null || conda_packages helm helm kubernetes-helm
    build_release
    tests/deployment/artifacts.sh "$RELEASE"
}

needs_namespaces() {
    unshare --mount --net --pid --fork true 2>/dev/null || skip 'namespaces cannot be created (they need root)'
}

step_installers() {
    needs go ip etcdctl
    needs_namespaces
    needs_kubernetes
    build_debug
    tests/deployment/installers.sh "$DEBUG"
}

step_charts() {
    local reason
    reason=$(tests/deployment/charts.sh --check 2>&1) || skip "$reason"
    build_debug
    tests/deployment/charts.sh "$DEBUG"
}
