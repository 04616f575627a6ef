#!/usr/bin/env bash
# Compiles the JUnit package into a directory. Needs JDK 25, and Maven for the APIs of JUnit and Spring.
#
#   packages/java/compile.sh DIR [JAVAC_OPTION...]
set -euo pipefail
here=$(dirname "$0")
classpath=$(mktemp)
trap 'rm -f "$classpath"' EXIT
mvn --quiet --batch-mode --file "$here/pom.xml" dependency:build-classpath "-Dmdep.outputFile=$classpath" >&2
javac --release 25 -g -parameters -proc:none -classpath "$(cat "$classpath")" -d "${1:?usage: $0 DIR}" "${@:2}" "$here"/src/dohle/junit/*.java
