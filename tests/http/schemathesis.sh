#!/usr/bin/env bash
# Fuzzes the HTTP API: Schemathesis reads /openapi.json and generates valid and invalid requests. No response may be a
# server error or undocumented.
#
#   tests/http/schemathesis.sh DIR [OPTION…]
#
# DIR contains a built conure-db (for example target/debug). Options go to `schemathesis run`, such as --seed 7 or
# --max-examples 200. Needs Python 3.15 or later. A pinned version of Schemathesis is installed once into a virtual
# environment in DIR. Watches are excluded, because they stay open until the client disconnects.
set -euo pipefail

readonly SCHEMATHESIS=4.32.5
# Two checks are omitted. Requests that match the schema may be rejected, because OpenAPI cannot express which
# parameters are mutually exclusive. Requests that do not match may be accepted, because any byte string is a valid key.
readonly CHECKS=not_a_server_error,status_code_conformance,content_type_conformance,response_headers_conformance,response_schema_conformance,unsupported_method,allow_header_conformance

if [[ $# -lt 1 || ! -x $1/conure-db ]]; then
    printf 'usage: %s DIR [OPTION…]: DIR holds a built conure-db\n' "$0" >&2
    exit 2
fi
builds=$(cd "$1" && pwd)
shift

venv=$builds/schemathesis-$SCHEMATHESIS
if [[ ! -x $venv/bin/schemathesis ]]; then
    python3 -m venv "$venv"
    "$venv/bin/pip" install --quiet "schemathesis==$SCHEMATHESIS"
fi

free_port() { python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])'; }

home=$(mktemp -d)
http=127.0.0.1:$(free_port)
"$builds/conure-db" --data-dir "$home/data" --raft-addr "127.0.0.1:$(free_port)" --http-addr "$http" \
    2>"$home/log" &
node=$!
trap 'kill "$node" 2>/dev/null; wait "$node" || true; rm -rf "$home"' EXIT

ready=
for _ in {1..600}; do
    if python3 -c 'import sys, urllib.request as u; u.urlopen(sys.argv[1])' "http://$http/readyz" 2>/dev/null; then
        ready=yes
        break
    fi
    if ! kill -0 "$node" 2>/dev/null; then break; fi
    sleep 0.1
done
if [[ -z $ready ]]; then
    cat "$home/log" >&2
    exit 1
fi

cd "$home"
status=0
"$venv/bin/schemathesis" run "http://$http/openapi.json" --checks "$CHECKS" --exclude-operation-id watch \
    --request-timeout 60 --suppress-health-check all --warnings off "$@" || status=$?
if ! kill -0 "$node" 2>/dev/null; then
    printf 'the node exited:\n' >&2
    cat "$home/log" >&2
    exit 1
fi
exit "$status"
