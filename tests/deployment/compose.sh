#!/usr/bin/env bash
# Checks that the cluster of docker-compose.yml loses no acknowledged write when its leader is killed, or across `down`
# and `up`. Then checks the same for the KVS store of deploy/kvs.
#
#   tests/deployment/compose.sh [DIR]     DIR contains prebuilt conure-db and conuresh (default target/release)
#
# Needs root, Docker and debootstrap (.ci/setup full installs them). Starts a Docker daemon if none is running. No image
# registry is needed, because debootstrap builds the base image. Everything that the script creates (containers,
# volumes, images, its daemon and the daemon's files) is removed on exit, even after a failure.
set -euo pipefail

cd "$(dirname "$0")/../.."
readonly BINARIES=${1:-${CARGO_TARGET_DIR:-target}/release}
readonly NODES=(node1 node2 node3)
readonly PROJECT=conuredb-test-$$
readonly BASE_IMAGE=$PROJECT-base
readonly STAGE_IMAGE=$PROJECT-binaries # tagged only so that it can be removed
readonly SINGLE=$PROJECT-single
export CONURE_IMAGE=$PROJECT

# The number of writes through each node of a healthy cluster, and of writes that must succeed after the leader is
# killed.
readonly WRITES_PER_NODE=50
readonly WRITES_AFTER_KILL=100
# The timeout of each wait. An election takes about 3 s, and a container on a busy two-core machine needs about 20 s to
# become healthy; the rest is margin.
readonly DEADLINE_S=120

WORK=$(mktemp -d "${TMPDIR:-/tmp}/conuredb-compose.XXXXXX")
readonly WORK
readonly ACKNOWLEDGED=$WORK/acknowledged # one key per line
: >"$ACKNOWLEDGED"

log() { printf '   %4ds  %s\n' "$SECONDS" "$*"; }

fail() {
    printf 'compose: %s\n' "$*" >&2
    exit 1
}

# until_true DESCRIPTION COMMAND…: retries every 0.2 s until the command succeeds.
until_true() {
    local what=$1 deadline=$((SECONDS + DEADLINE_S))
    shift
    until "$@" >"$WORK/last" 2>&1; do
        if ((SECONDS >= deadline)); then
            cat "$WORK/last" >&2
            fail "timed out after ${DEADLINE_S}s waiting until: $what"
        fi
        sleep 0.2
    done
    log "$what"
}

# ---- Docker

check_programs() {
    local missing=()
    docker info >/dev/null 2>&1 || command -v dockerd >/dev/null || missing+=(docker.io)
    docker compose version >/dev/null 2>&1 || command -v docker-compose >/dev/null ||
        missing+=(docker-compose)
    command -v debootstrap >/dev/null || missing+=(debootstrap)
    command -v curl >/dev/null || missing+=(curl)
    ((${#missing[@]})) || return 0
    fail "install the Debian packages ${missing[*]}, or run .ci/setup full"
}

# Starts a private daemon that keeps its files under $WORK and leaves the host's firewall and routing unchanged.
# Published ports then go through Docker's proxy, and containers reach only each other, not even a DNS server. Without
# the DNS options, looking up a stopped container would take 20 s to fail.
start_dockerd() {
    docker info >/dev/null 2>&1 && return
    export DOCKER_HOST=unix://$WORK/docker.sock
    dockerd --host "$DOCKER_HOST" --pidfile "$WORK/dockerd.pid" \
        --data-root "$WORK/docker" --exec-root "$WORK/docker-run" \
        --bridge=none --iptables=false --ip6tables=false --ip-forward=false \
        --dns 127.0.0.1 --dns-opt timeout:1 --dns-opt attempts:1 \
        >"$WORK/dockerd.log" 2>&1 &
    DOCKERD=$!
    local deadline=$((SECONDS + 60))
    until docker info >/dev/null 2>&1; do
        if ! kill -0 "$DOCKERD" 2>/dev/null || ((SECONDS >= deadline)); then
            tail -n 20 "$WORK/dockerd.log" >&2
            fail "the Docker daemon failed to start; the end of its log is above"
        fi
        sleep 0.2
    done
    log "started dockerd, storage driver $(docker info --format '{{.Driver}}')"
}

compose() {
    if docker compose version >/dev/null 2>&1; then
        docker compose --project-name "$PROJECT" "$@"
    else
        docker-compose --project-name "$PROJECT" "$@"
    fi
}

# Uses this machine's Debian release, because the binaries need a C library at least as new as the one that they were
# linked with.
build_image() {
    local release
    release=$(. /etc/os-release && echo "${VERSION_CODENAME:-bookworm}")
    debootstrap --variant=minbase --include=curl "$release" "$WORK/root" >"$WORK/debootstrap.log" 2>&1 ||
        fail "debootstrap: $(tail -n 5 "$WORK/debootstrap.log")"
    tar -C "$WORK/root" -c . | docker import - "$BASE_IMAGE" >/dev/null
    rm -rf "$WORK/root"
    log "built a base image of Debian $release"

    install -D -t "$WORK/context/dist" "$BINARIES/conure-db" "$BINARIES/conuresh"
    cp Dockerfile .dockerignore "$WORK/context"
    build --target binaries --tag "$STAGE_IMAGE"
    build --tag "$CONURE_IMAGE"
    log "built the image"
}

# Checks the release artifacts: the binaries in the archive run, and the image archive loads and runs.
check_release_artifacts() {
    local download=$WORK/download image dir
    RELEASE_DIR=$download CONURE_PROGRAMS=$BINARIES CONURE_BASE_IMAGE=$BASE_IMAGE deploy/release.sh archive image \
        >"$WORK/release.log" 2>&1 || fail "deploy/release.sh: $(tail -n 20 "$WORK/release.log")"
    (cd "$download" && sha256sum --check --quiet SHA256SUMS) || fail "SHA256SUMS does not match the artifacts"
    mkdir "$WORK/unpacked"
    tar --extract --gzip --directory "$WORK/unpacked" --file "$download"/conuredb-*-linux.tar.gz
    dir=$(echo "$WORK"/unpacked/*)
    "$dir/bin/conuresh" --version >/dev/null || fail "conuresh from the archive does not run"
    env --unset=CONURE_IMAGE "$dir/bin/conure-db" --check-config >/dev/null || fail "conure-db from the archive does not run"
    image=$(docker load --quiet --input "$(echo "$download"/conuredb-*-image.tar.gz)")
    image=${image#Loaded image: }
    [[ $(docker run --rm --network none "$image" --version) == conure-db* ]] ||
        fail "the image from the archive does not run"
    docker image rm "$image" >/dev/null
    rm -rf "$download"
    log "the binary archive and the image archive work"
}

# Uses the classic builder, because BuildKit is a plugin that Debian's package does not include.
build() {
    DOCKER_BUILDKIT=0 docker build "$@" --network none --build-arg PREBUILT=dist \
        --build-arg BUILD_IMAGE="$BASE_IMAGE" --build-arg RUNTIME_IMAGE="$BASE_IMAGE" \
        "$WORK/context" >"$WORK/build.log" 2>&1 || fail "docker build: $(tail -n 20 "$WORK/build.log")"
}

clean_up() {
    local status=$?
    trap - EXIT INT TERM
    set +e
    touch "$WORK/stop"
    if docker info >/dev/null 2>&1; then
        if ((status)); then
            compose ps >&2
            compose logs --no-color --tail 60 >&2
        fi
        docker rm --force --volumes "$SINGLE" >/dev/null 2>&1
        compose down --volumes --timeout 5 >/dev/null 2>&1
        docker image rm "$CONURE_IMAGE" "$STAGE_IMAGE" "$BASE_IMAGE" >/dev/null 2>&1
    fi
    if [[ ${DOCKERD:-} ]]; then
        kill "$DOCKERD" 2>/dev/null
        wait "$DOCKERD" 2>/dev/null
    fi
    rm -rf "$WORK"
    exit "$status"
}

# ---- Client access from outside the containers

port() { echo "808${1#node}"; }

get() { curl --silent --show-error --fail --max-time 5 "http://127.0.0.1:$(port "$1")$2"; }

# The value is visibly different from the key. Its trailing newline puts each of several responses on its own line.
value_of() { echo "value of $1"; }

# put NODE KEY: succeeds if the write was acknowledged, and records the key.
put() {
    local status
    status=$(value_of "$2" | curl --silent --output /dev/null --write-out '%{http_code}' --max-time 5 \
        --request PUT --data-binary @- "http://127.0.0.1:$(port "$1")/kv?key=$2") || return 1
    [[ $status == 200 ]] || return 1
    echo "$2" >>"$ACKNOWLEDGED"
}

is_ready() { get "$1" /readyz; }

is_healthy() {
    [[ $(docker inspect --format '{{.State.Health.Status}}' "$(container "$1")") == healthy ]]
}

has_three_voters() {
    local config
    config=$(get "$1" /raft/config) && echo "$config" &&
        [[ $(grep --only-matching '"suffrage": *"voter"' <<<"$config" | wc -l) == 3 ]]
}

# Prints the ID of a service's container, running or not.
container() {
    docker ps --all --quiet --filter "label=com.docker.compose.project=$PROJECT" \
        --filter "label=com.docker.compose.service=$1"
}

leader() {
    local node
    for node in "${NODES[@]}"; do
        if get "$node" /status 2>/dev/null | grep --quiet '"is_leader": *true'; then
            echo "$node"
            return
        fi
    done
    return 1
}

has_leader() { leader; }

# verify_writes NODE: checks through NODE that every acknowledged key has its value.
verify_writes() {
    local base count key
    base="http://127.0.0.1:$(port "$1")/kv?key="
    count=$(wc -l <"$ACKNOWLEDGED")
    while read -r key; do value_of "$key"; done <"$ACKNOWLEDGED" >"$WORK/expected"
    sed "s|.*|url = \"$base&\"|" "$ACKNOWLEDGED" >"$WORK/urls"
    curl --silent --show-error --fail --max-time 60 --config "$WORK/urls" >"$WORK/found" ||
        fail "$1 failed to read an acknowledged key"
    cmp "$WORK/expected" "$WORK/found" ||
        fail "$1 is missing some of the $count acknowledged writes: $(diff "$WORK/expected" "$WORK/found" | head)"
    log "$1 has all $count acknowledged writes"
}

# Writes new keys round-robin through all nodes until $WORK/stop exists. A write to a stopped node fails immediately.
write_continuously() {
    local i
    for ((i = 0; ; i++)); do
        [[ ! -e $WORK/stop ]] || return 0
        put "${NODES[i % 3]}" "during-$i" || sleep 0.05
    done
}

has_acknowledged() { (($(wc -l <"$ACKNOWLEDGED") >= $1)); }

# ---- The scenario

write_through_each_node() {
    local node i
    for node in "${NODES[@]}"; do
        for ((i = 0; i < WRITES_PER_NODE; i++)); do
            put "$node" "$1-$node-$i" || fail "$node refused a write in a healthy cluster"
        done
    done
    log "wrote $WRITES_PER_NODE keys through each node"
}

wait_for_cluster() {
    local node
    for node in "${NODES[@]}"; do
        until_true "$node is ready" is_ready "$node"
        until_true "$node sees three voters" has_three_voters "$node"
    done
}

kill_the_leader_under_load() {
    local victim writer before node
    until_true "there is a leader" has_leader
    victim=$(leader)
    write_continuously &
    writer=$!
    until_true "writes succeed" has_acknowledged $(($(wc -l <"$ACKNOWLEDGED") + 20))

    docker kill --signal KILL "$(container "$victim")" >/dev/null
    before=$(wc -l <"$ACKNOWLEDGED")
    log "killed $victim, the leader, after $before acknowledged writes"
    until_true "$WRITES_AFTER_KILL more writes were acknowledged without it" \
        has_acknowledged $((before + WRITES_AFTER_KILL))
    touch "$WORK/stop"
    wait "$writer"
    rm "$WORK/stop"
    for node in "${NODES[@]}"; do
        [[ $node == "$victim" ]] || verify_writes "$node"
    done

    compose start "$victim" >/dev/null 2>&1
    until_true "$victim is back and ready" is_ready "$victim"
    verify_writes "$victim"
}

stop_gracefully() {
    local node code
    compose stop >/dev/null 2>&1
    for node in "${NODES[@]}"; do
        code=$(docker inspect --format '{{.State.ExitCode}}' "$(container "$node")")
        [[ $code == 0 ]] || fail "$node exited with $code after SIGTERM"
    done
    log "all three nodes shut down cleanly"
}

check_shell_in_container() {
    local key
    key=$(head -n 1 "$ACKNOWLEDGED")
    [[ $(compose exec -T node2 conuresh get "$key") == "$(value_of "$key")" ]] ||
        fail "conuresh inside node2 cannot read $key"
    log "conuresh inside a container reads the cluster"
}

check_etcd_api() {
    local node
    for node in "${NODES[@]}"; do
        curl --silent --show-error --fail --max-time 5 --data '{}' \
            "http://127.0.0.1:2379${node#node}/v3/cluster/member/list" >"$WORK/members" ||
            fail "$node does not publish etcd's API"
        grep --quiet "http://$node:2379" "$WORK/members" || fail "$node does not advertise its etcd URL"
    done
    log "each node publishes etcd's API"
}

check_other_containers_are_refused() {
    local status
    status=$(docker run --rm --network "${PROJECT}_default" --entrypoint curl "$CONURE_IMAGE" \
        --silent --output /dev/null --write-out '%{http_code}' "http://node1:8081/kv?key=$(head -n 1 "$ACKNOWLEDGED")")
    [[ $status == 403 ]] || fail "another container got the status $status for a key"
    log "another container is refused"
}

# Runs the single-node quick start. The health check command must still work after the first user is added.
check_single_node() {
    docker run --detach --name "$SINGLE" --network none "$CONURE_IMAGE" --node-id=node1 --bootstrap >/dev/null
    until_true "a single node is ready" docker exec "$SINGLE" curl --silent --fail http://localhost:8081/readyz
    docker exec "$SINGLE" conuresh user add ada --admin >/dev/null
    until_true "the health check passes with authentication enabled" docker exec "$SINGLE" conuresh health --live
    docker rm --force --volumes "$SINGLE" >/dev/null
}

has_three_replicas() { get "$1" /cluster/health | grep 'Healthy: 3 of 3'; }

has_equal_data() {
    local digest
    digest=$(get "$1" /members/digest) && [[ $digest == "$(get "$2" /members/digest)" ]]
}

start_kvs_store() {
    local node
    compose up --detach --no-build >"$WORK/up.log" 2>&1 || fail "docker-compose up: $(cat "$WORK/up.log")"
    for node in "${NODES[@]}"; do
        until_true "$node sees three replicas" has_three_replicas "$node"
        until_true "$node is healthy" is_healthy "$node"
    done
}

check_kvs_store() {
    local node
    compose down --volumes >/dev/null 2>&1
    export COMPOSE_FILE=deploy/kvs/docker-compose.yml
    : >"$ACKNOWLEDGED"
    start_kvs_store
    write_through_each_node kvs
    compose stop node1 node2 >/dev/null 2>&1
    put node3 alone || fail "the last KVS node refused a write"
    compose down >/dev/null 2>&1
    start_kvs_store
    for node in node1 node2; do until_true "$node has the data of node3" has_equal_data "$node" node3; done
    for node in "${NODES[@]}"; do verify_writes "$node"; done
}

main() {
    local node
    for node in conure-db conuresh; do
        [[ -x $BINARIES/$node ]] || fail "$BINARIES/$node not found; run cargo build --release"
    done
    trap clean_up EXIT
    trap 'exit 130' INT TERM
    check_programs
    start_dockerd
    build_image
    check_release_artifacts
    check_single_node

    compose up --detach --no-build >"$WORK/up.log" 2>&1 || fail "docker-compose up: $(cat "$WORK/up.log")"
    wait_for_cluster
    for node in "${NODES[@]}"; do until_true "$node is healthy" is_healthy "$node"; done
    write_through_each_node first
    check_shell_in_container
    check_etcd_api
    check_other_containers_are_refused
    kill_the_leader_under_load

    stop_gracefully
    compose down >/dev/null 2>&1
    compose up --detach --no-build >"$WORK/up.log" 2>&1 || fail "docker-compose up: $(cat "$WORK/up.log")"
    log "recreated the containers with their existing volumes"
    wait_for_cluster
    for node in "${NODES[@]}"; do verify_writes "$node"; done
    write_through_each_node second
    for node in "${NODES[@]}"; do verify_writes "$node"; done
    log "passed: $(wc -l <"$ACKNOWLEDGED") acknowledged writes, none lost"
    check_kvs_store
}

main
