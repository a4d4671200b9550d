#!/usr/bin/env bash
# Replaces the data of a release with a backup. It deletes nothing until the restored data has passed `conure-db check`, and can be
# repeated at any point.
#
#   restore.sh [-n NAMESPACE] NAME [FILE]                    a scheduled backup; by default `backup.restore`, or the latest
#   restore.sh [-n NAMESPACE] NAME --continuous [FLAG…]      the continuous backup; the flags are those of `conure-db restore`
#
# NAME is that of the StatefulSet. TIMEOUT is the time to wait for a pod (default 10m).
set -euo pipefail

fail() {
    printf 'restore.sh: %s\n' "$*" >&2
    exit 1
}

scope=()
if [[ ${1:-} == -n || ${1:-} == --namespace ]]; then
    scope=(--namespace "${2:?needs a namespace}")
    shift 2
fi
if [[ ${1:--} == -* ]]; then
    sed -n '2,8s/^# \{0,1\}//p' "$0" >&2
    exit 2
fi
readonly NAME=$1 SOURCE=$1-restore-source TARGET=$1-restore TIMEOUT=${TIMEOUT:-10m}
shift

kube() { kubectl ${scope[@]+"${scope[@]}"} "$@"; }
field() { kube get "$1" --output "jsonpath={$2}"; }
delete_helpers() { kube delete pod "$SOURCE" "$TARGET" --ignore-not-found >/dev/null; }
scale() { kube scale statefulset "$NAME" --replicas="$1" >/dev/null; }

# Each helper pod mounts one volume, because the two may be in different zones.
start_helper() {
    local labels spec
    labels=$(field "podtemplate/$1" .template.metadata.labels) || fail "$2"
    spec=$(field "podtemplate/$1" .template.spec)
    printf '{"apiVersion":"v1","kind":"Pod","metadata":{"name":"%s","labels":%s},"spec":%s}' "$1" "$labels" "$spec" |
        kube create --filename - >/dev/null
    kube wait --for=condition=Ready --timeout="$TIMEOUT" "pod/$1" >/dev/null && return
    kube get events --field-selector "involvedObject.name=$1" >&2
    [[ $1 == "$TARGET" ]] || fail "the pod $1 has not started, so the backups cannot be read"
    fail "the pod $1 has not started. If its data volume is lost, delete the claim data-$NAME-0 and try again"
}

choose_file() {
    start_helper "$SOURCE" "the release has no backup.schedule"
    file=${1:-$(field "podtemplate/$SOURCE" '.metadata.annotations.conuredb/file')}
    files=$(kube exec "$SOURCE" -- ls /backups | sed -n '/\.backup$/p')
    [[ $files ]] || fail 'there is no backup yet'
    file=${file:-${files##*$'\n'}}
    grep -Fqx -- "$file" <<<"$files" || fail "there is no backup $file; the volume has:"$'\n'"$files"
    kube exec "$SOURCE" -- conure-db verify-backup "/backups/$file" || fail "$file is unusable; the volume has:"$'\n'"$files"
}

stop_nodes() {
    if [[ -z $(kube get pvc "data-$NAME-0" --ignore-not-found --output name) ]]; then
        # Only the StatefulSet creates the claim.
        scale "$REPLICAS"
        for _ in {1..60}; do
            kube get pvc "data-$NAME-0" &>/dev/null && break
            sleep 1
        done
        kube get pvc "data-$NAME-0" >/dev/null
    fi
    printf 'Stopping the nodes\n'
    scale 0
    # Before kubectl 1.31, waiting for no pods is an error.
    kube wait --for=delete --timeout="$TIMEOUT" pod --selector "$NODES" &>/dev/null || true
    [[ -z $(kube get pod --selector "$NODES" --output name) ]] || fail "some nodes have not stopped within $TIMEOUT"
}

clean_up() {
    set +e
    [[ $stage != restoring ]] || kube exec "$TARGET" -- rm -rf /data/restored 2>/dev/null
    delete_helpers
    if [[ $previous_replicas == 0 && $stage =~ checking|restoring ]]; then
        printf 'This attempt changed nothing, and the nodes are still stopped. Run this command again.\n' >&2
        return
    fi
    case $stage in
        checking) printf 'Nothing was changed.\n' >&2 ;;
        restoring) scale "$previous_replicas" && printf 'The nodes keep their data, and are starting again.\n' >&2 ;;
        replacing) printf 'The restore is incomplete, and the nodes are stopped. Run this command again.\n' >&2 ;;
    esac
}

REPLICAS=$(field "podtemplate/$TARGET" '.metadata.annotations.conuredb/replicas') ||
    fail "found no release with the StatefulSet $NAME that has backup.schedule or continuousBackup.location"
NODES=$(field "podtemplate/$TARGET" '.metadata.annotations.conuredb/nodes')
LOCATION=$(field "podtemplate/$TARGET" '.metadata.annotations.conuredb/location')
readonly REPLICAS NODES LOCATION
previous_replicas=$(field "statefulset/$NAME" .spec.replicas)
stage=checking file=''
[[ -z $(kube get pod "$SOURCE" "$TARGET" --ignore-not-found --output name) ]] ||
    fail "another restore is running. If it was killed, first run: kubectl ${scope[*]+${scope[*]} }delete pod $SOURCE $TARGET --ignore-not-found"
trap clean_up EXIT
if [[ ${1:-} == --continuous ]]; then
    [[ $LOCATION ]] || fail 'the release has no continuousBackup.location'
    shift
else
    (($# <= 1)) || fail "unexpected argument $2"
    choose_file "$@"
fi

stage=restoring
stop_nodes
start_helper "$TARGET" 'the release has been uninstalled'
kube exec "$TARGET" -- rm -rf /data/restored
restore=(conure-db restore --data-dir /data/restored --node-id "$NAME-0" --from)
printf 'Restoring %s\n' "${file:-$LOCATION}"
# The rest of the report is advice for a node outside Kubernetes.
if [[ $file ]]; then
    kube exec "$SOURCE" -- cat "/backups/$file" | kube exec --stdin "$TARGET" -- "${restore[@]}" - | sed -n 1p
else
    kube exec "$TARGET" -- "${restore[@]}" "$LOCATION" "$@" | sed -n 1p
fi
kube exec "$TARGET" -- conure-db check --data-dir /data/restored

stage=replacing
previous=/data/before-$(date -u +%Y%m%dT%H%M%SZ)
kube exec "$TARGET" -- sh -euc "if [ -e /data/conuredb ]; then mv /data/conuredb $previous; fi; mv /data/restored /data/conuredb; sync"
delete_helpers
# These include the claims of pods that were scaled away. Their nodes would return to the old cluster.
claims=$(kube get pvc --selector "$NODES" --output name)
for claim in $claims; do
    [[ $claim == */"data-$NAME-0" ]] || kube delete "$claim" --timeout="$TIMEOUT"
done
scale "$REPLICAS"

stage=starting
kube rollout status "statefulset/$NAME" --timeout="$TIMEOUT"
printf 'Restored. What each attempt has replaced stays in /data/before-* of %s-0 until you delete it.\n' "$NAME"
