#!/usr/bin/env bash
# Tests a server with jetcd, the Java client. Needs Java 25 and Maven 3.10.
#
#   run.sh COMMAND…     the command that takes etcd's flags, such as `target/debug/conure-db etcd` or `etcd`
set -euo pipefail

here=$(dirname "$0")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mvn --batch-mode --quiet --file "$here/pom.xml" org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath \
    -Dmdep.outputFile="$work/classpath"
classpath=$work:$(<"$work/classpath")
javac --release 25 -Xlint:all,-classfile,-path,-processing -Werror -cp "$classpath" -d "$work" "$here/Scenarios.java"
java -enableassertions -cp "$classpath" Scenarios "$@" --data-dir "$work/data" --log-outputs "$work/log" || {
    tail -n 20 "$work/log"
    exit 1
}
