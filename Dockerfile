# The image of a ConureDB node: conure-db and its shell conuresh, on Debian slim.
#
#   docker build -t conuredb .
#
# compiles in the public Rust image. Without access to an image registry, use any Debian 12 image with glibc for both
# base images, and put prebuilt binaries into ./dist:
#
#   docker build -t conuredb --build-arg PREBUILT=dist \
#       --build-arg BUILD_IMAGE=my-debian --build-arg RUNTIME_IMAGE=my-debian .
#
# PREBUILT is tested inside one stage instead of selecting a stage, because the classic builder runs every stage before
# the last, even unused ones.

ARG BUILD_IMAGE=rust:1.100-slim-bookworm
ARG RUNTIME_IMAGE=debian:bookworm-slim

FROM ${BUILD_IMAGE} AS binaries
ARG PREBUILT=
WORKDIR /build
COPY . .
RUN set -eu; \
    from="${PREBUILT}"; \
    if [ -z "${from}" ]; then \
        cargo build --profile dist --locked --bin conure-db --bin conuresh; \
        from=target/dist; \
    fi; \
    install -D -t /out "${from}/conure-db" "${from}/conuresh"

FROM ${RUNTIME_IMAGE} AS production

# CA certificates for backups to a bucket, and curl for `docker exec` and `kubectl exec`. The node starts without them, so a
# build without network access continues.
RUN (command -v curl && command -v update-ca-certificates) \
    || (apt-get update && apt-get install --yes --no-install-recommends ca-certificates curl && rm -rf /var/lib/apt/lists/*) \
    || echo "warning: curl and the CA certificates could not be installed; the image is built without them" >&2

# The UID is fixed, because files on volumes keep it and future images must still own them.
RUN groupadd --gid 10001 conure \
    && useradd --uid 10001 --gid conure --home-dir /data --no-create-home --shell /usr/sbin/nologin conure \
    && install -d -o conure -g conure -m 0750 /data

COPY --from=binaries /out/conure-db /out/conuresh /usr/local/bin/

# Under this name the binary takes etcd's flags, for manifests that run `etcd`.
RUN ln -s conure-db /usr/local/bin/etcd

# Peers are in other containers, so Raft listens on every interface. A single node needs nothing more. A node of a
# cluster also needs CONURE_RAFT_ADVERTISE_ADDR, the name at which the others reach it, and a cluster secret.
#
# A store without users serves only its own machine. Here that includes the container's gateway, through which the host's
# requests arrive. Some container engines make every client look like the gateway, so publish ports on 127.0.0.1.
#
# etcd's API is served inside the container only. To publish it:
#
#   docker run -p 127.0.0.1:2379:2379 -e CONURE_ETCD_ADDR=:2379 conuredb
ENV CONURE_DATA_DIR=/data \
    CONURE_RAFT_ADDR=:7001 \
    CONURE_TRUST_GATEWAY=true

USER conure
WORKDIR /data
VOLUME /data
EXPOSE 8081 8443 7001 2379

# On SIGTERM a node drains its requests, transfers leadership and writes a checkpoint.
STOPSIGNAL SIGTERM

# Checks liveness (GET /livez), which needs no credentials, and not readiness: a restart does not help a node without a
# quorum. The plain HTTP port stays open on loopback when TLS is enabled. If you move it, set CONURE_SERVER. etcd mode has no such
# port, and answers --probe instead.
HEALTHCHECK --interval=5s --timeout=5s --start-period=30s --retries=3 \
    CMD ["sh", "-c", "conure-db etcd --probe 2>/dev/null || conuresh --timeout 3s health --live"]

ENTRYPOINT ["conure-db"]
