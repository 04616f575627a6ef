#!/usr/bin/env bash
# Builds the image around a BINARY and uses it as people do.
#
#   compat-tests/containers.sh BINARY [PART…]
#
# Without a PART it runs all of them:
#
#   run              users, what other images accept, and how fast it stops
#   volumes          where the data goes, and who owns it
#   bitnami          the commands of docs/containers.md for Bitnami's JAAS file and init scripts
#   compose          each file in config/compose, with clients on the host and in another container
#   kubernetes       the manifest: checked against the schemas, and its pods run as containers
#   helm             the commands of docs/kubernetes.md, with the chart's pods run as containers; needs helm
#   testcontainers   the Kafka modules for Java, Go, Python and Node
#
# Any build will do as the BINARY. If it is not static, its libraries are copied into the base image. If DOHLE_IMAGE names a local image, the script
# tests that image instead of building one.
# Needs root, curl, kcat, openssl, Java, Maven, Go, Python and Node, and from Debian podman, podman-compose, runc, iptables, containernetworking-plugins and
# golang-github-containernetworking-plugin-dnsname. The base of the image is made from Debian's busybox-static, so that nothing is pulled. All of it
# happens in a network of its own: the ports of this machine stay free.
set -euo pipefail
script=$(realpath "$0")
binary=$(realpath "${1:?usage: $0 BINARY [PART…]}")
shift
cd "$(dirname "$script")/.."
work=$PWD/target/containers
client=$PWD/compat-tests/clients/testcontainers
base=localhost/dohle-test-base

make_base() {
    mkdir -p "$work/package"
    [ -x "$work/package/bin/busybox" ] || (cd "$work/package" && apt-get download --quiet --quiet busybox-static && dpkg --extract ./*.deb .)
    rm -rf "$work/base"
    compat-tests/image-base.sh "$work/package/bin/busybox" "$binary" "$work/base"
    tar -C "$work/base" -c . | podman import --quiet - "$base"
}

# What the parts need from package registries, which the private network cannot reach.
fetch_kubernetes() {
    python3 -m venv "$work/python"
    "$work/python/bin/pip" install --quiet --disable-pip-version-check --requirement "$client/../kubernetes/requirements.txt"
}

fetch_helm() { fetch_kubernetes; }

fetch_testcontainers() {
    mvn --quiet --batch-mode --file "$client/java/pom.xml" dependency:copy-dependencies "-DoutputDirectory=$work/jars"
    go build -C "$client/go" -o "$work/testcontainers-go" .
    python3 -m venv "$work/python"
    "$work/python/bin/pip" install --quiet --disable-pip-version-check --requirement "$client/python/requirements.txt"
    mkdir -p "$work/node" && cp "$client"/node/* "$work/node"
    (cd "$work/node" && npm ci --silent --ignore-scripts)
}

if [ "${1-}" != inside ]; then
    parts=${*:-run volumes bitnami compose kubernetes helm testcontainers}
    make_base
    if [ -n "${DOHLE_IMAGE-}" ]; then
        podman tag "$DOHLE_IMAGE" localhost/dohle localhost/dohle:8.0.0
    else
        strip -o "$work/dohle" "$binary"
        packages/image-files.sh "$(uname -m)" "$work/stage" "$work/dohle"
        podman build --pull=never --build-arg "TARGETARCH=$(dpkg --print-architecture)" \
            --build-context "build=$work/stage" --build-context "busybox:1.37=container-image://$base" \
            --tag localhost/dohle --tag localhost/dohle:8.0.0 .
    fi
    for part in $parts; do
        [ "$(type -t "fetch_$part")" != function ] || "fetch_$part"
    done
    exec unshare --net -- "$script" "$binary" inside "$parts"
fi
shift
ip link set lo up
container= service=

# Containers that outlived this network namespace would keep their names, and the next run could not reach them.
remove_containers() {
    [ -z "$service" ] || kill "$service"
    [ -z "$container" ] || podman rm --force --ignore --time 0 "$container" >/dev/null
    ! podman network exists example_default || podman network rm --force --time 0 example_default >/dev/null
    podman volume rm --force example_data example_data-{1,2,3} &>/dev/null || true
}
remove_containers
trap remove_containers EXIT

die() {
    echo "WRONG: $*" >&2
    [ -z "$container" ] || podman logs "$container" >&2 || true
    exit 1
}

# Until a command succeeds.
await() {
    local left=200
    until "$@" &>"$work/await.log"; do
        [ $((left -= 1)) -gt 0 ] || die "$* $(cat "$work/await.log")"
        sleep 0.1
    done
}

# A record there and back: `there_and_back COMMAND…`, which is kcat with its options.
there_and_back() {
    local topic=t$RANDOM$RANDOM
    echo hello | "$@" -P -t $topic || return
    [ "$("$@" -C -t $topic -o beginning -e -q)" = hello ]
}

# With options of podman, and behind `--` what the image is to do.
start() {
    local options=()
    while [ $# -gt 0 ] && [ "$1" != -- ]; do options+=("$1") && shift; done
    [ $# -eq 0 ] || shift
    container=$(podman run --detach --publish 9092:9092 "${options[@]}" localhost/dohle "$@")
    await podman exec "$container" /etc/kafka/docker/run health
    podman exec "$container" test -s /etc/ssl/certs/ca-certificates.crt || die "the image has no CA bundle"
}

stop() {
    local from to
    from=$(date +%s%N)
    podman stop "$container" >/dev/null
    # What podman does after that is its own.
    to=$(podman inspect --format '{{.State.FinishedAt}}' "$container")
    to=$(date --date "${to% UTC}" +%s%N)
    [ "$(podman inspect --format '{{.State.ExitCode}}' "$container")" = 0 ] || die "it did not stop by itself"
    podman rm --volumes "$container" >/dev/null
    container=
    echo "$1; stopped in $(((to - from) / 1000000)) ms"
    [ $((to - from)) -lt 1000000000 ] || die "it took longer than a second to stop"
}

part_run() {
    local kcat=(kcat -b localhost:9092) tools
    start
    there_and_back "${kcat[@]}" || die "no record came back"
    podman exec "$container" cat /usr/share/doc/dohle/dependencies.tsv | compat-tests/dependency-list.sh
    podman exec "$container" grep -q '^==== BusyBox ' /usr/share/doc/dohle/licenses.txt || die "the image lacks the license texts"
    stop "as it is"

    start --user 1234:1234 --read-only --cap-drop all
    there_and_back "${kcat[@]}" || die "no record came back"
    stop "any user, nothing but its volume to write to"

    # The health checks and init steps of Compose files.
    start
    for tools in '' /opt/kafka/bin/ /opt/bitnami/kafka/bin/; do
        podman exec "$container" ${tools}kafka-broker-api-versions.sh --bootstrap-server localhost:9092 >/dev/null || die "no tools in $tools"
    done
    podman run --rm --network "container:$container" localhost/dohle kafka-topics --bootstrap-server localhost:9092 --create --topic made
    podman run --rm --network "container:$container" localhost/dohle groups list || die "dohle's own commands do not work"
    stop "Kafka's tools"

    container=$(podman run --detach --env KAFKA_ENSEMBLE_VOTERS=1@localhost:9192,2@localhost:9193,3@localhost:9194 localhost/dohle)
    await podman exec "$container" wget -q -O - localhost:9404/health/live
    stop "a server that waits for its cluster"

    start -- sh -c 'kafka-storage format --ignore-formatted -t "$(kafka-storage random-uuid)" && exec /etc/confluent/docker/launch'
    podman restart "$container" >/dev/null
    await podman exec "$container" /etc/kafka/docker/run health
    stop "a restart that formats with another id"

    local login=("${kcat[@]}" -X security.protocol=SASL_PLAINTEXT -X sasl.username=alice) mechanism
    start --env KAFKA_CFG_LISTENERS=SASL_PLAINTEXT://:9092 --env KAFKA_CLIENT_USERS=bob,alice --env KAFKA_CLIENT_PASSWORDS=b,secret
    for mechanism in PLAIN SCRAM-SHA-256 SCRAM-SHA-512; do
        there_and_back "${login[@]}" -X sasl.mechanism=$mechanism -X sasl.password=secret || die "$mechanism does not work"
    done
    ! "${login[@]}" -X sasl.mechanism=PLAIN -X sasl.password=b -L -m 2 &>/dev/null || die "any password will do"
    stop "Bitnami's users"

    local certs=$work/certs store=(-storepass hushhush -noprompt)
    rm -rf "$certs" && mkdir -p "$certs"
    keytool -genkeypair -alias own -keyalg EC -dname CN=localhost -ext san=dns:localhost -keystore "$certs/kafka.keystore.jks" \
        -storetype JKS -keypass hushhush "${store[@]}" 2>/dev/null
    keytool -exportcert -rfc -alias own -keystore "$certs/kafka.keystore.jks" "${store[@]}" 2>/dev/null >"$certs/own.pem"
    keytool -importcert -alias own -file "$certs/own.pem" -keystore "$certs/kafka.truststore.jks" "${store[@]}" 2>/dev/null
    chmod -R a+rX "$certs"
    start --env KAFKA_CFG_LISTENERS=SSL://:9092 --env KAFKA_CERTIFICATE_PASSWORD=hushhush --env KAFKA_TLS_CLIENT_AUTH=none \
        --volume "$certs:/bitnami/kafka/config/certs:ro"
    there_and_back "${kcat[@]}" -X security.protocol=SSL -X "ssl.ca.location=$certs/own.pem" || die "no record came back over TLS"
    stop "Bitnami's key stores"

    echo 'KafkaServer { org.apache.kafka.common.security.plain.PlainLoginModule required user_alice="secret"; };' >"$work/jaas.conf"
    start --env KAFKA_LISTENERS=SASL_PLAINTEXT://:9092 --env KAFKA_SASL_ENABLED_MECHANISMS=PLAIN \
        --env KAFKA_OPTS=-Djava.security.auth.login.config=/jaas.conf --volume "$work/jaas.conf:/jaas.conf:ro"
    there_and_back "${login[@]}" -X sasl.mechanism=PLAIN -X sasl.password=secret || die "the user of the JAAS file cannot log in"
    stop "a JAAS file"

    start --env KAFKA_LISTENERS=SASL_PLAINTEXT://:9092 --env KAFKA_SASL_ENABLED_MECHANISMS=SCRAM-SHA-256 -- sh -c \
        "kafka-storage format -t $(sh config/image/kafka-storage random-uuid) --add-scram 'SCRAM-SHA-256=[name=alice,password=secret]' && exec /etc/kafka/docker/run"
    there_and_back "${login[@]}" -X sasl.mechanism=SCRAM-SHA-256 -X sasl.password=secret || die "the user of kafka-storage cannot log in"
    stop "kafka-storage format --add-scram"
}

# `keeps_data OWNER WHAT OPTIONS… [-- WORDS…]`: the server's data ends up in $work/volume, and belongs to the OWNER.
keeps_data() {
    local owner=$1 what=$2 dir=$work/volume
    shift 2
    start "$@"
    there_and_back kcat -b localhost:9092 || die "$what: no record came back"
    [ -n "$(find "$dir" -name meta.properties)" ] || die "$what: the data is elsewhere"
    [ -z "$(find "$dir" -type f ! -uid "$owner")" ] || die "$what: another user owns the files"
    stop "$what"
    rm -rf "$dir" && mkdir "$dir"
}

part_volumes() {
    local dir=$work/volume
    rm -rf "$dir" && mkdir "$dir" && chown 4321:4322 "$dir"
    keeps_data 4321 "a folder of the host, with its owner" --volume "$dir:/var/lib/kafka/data"
    mkdir -m 700 "$dir/lost+found"
    keeps_data 10001 "a new file system" --volume "$dir:/data" -- run
    keeps_data 10001 "Kafka's default directory" --volume "$dir:/tmp/kafka-logs"
    keeps_data 10001 "the directory of Apache's image" --volume "$dir:/tmp/kraft-combined-logs"
    mkdir -p "$work/of-kafka/__cluster_metadata-0" && echo node.id=1 >"$work/of-kafka/meta.properties"
    keeps_data 10001 "beside a volume with Kafka's files" --volume "$dir:/data" --volume "$work/of-kafka:/tmp/kafka-logs"
    keeps_data 10001 "KAFKA_CFG_LOG_DIRS" --volume "$dir:/disk" --env KAFKA_CFG_LOG_DIRS=/disk
    keeps_data 10001 "KAFKA_LOG_DIR" --volume "$dir:/disk" --env KAFKA_LOG_DIR=/disk
    keeps_data 10001 "the second of two directories" --volume "$dir:/disk" -- --set log.dirs=/first,/disk

    printf '"log.dirs" = "/disk"\n"listeners" = "PLAINTEXT://:9092"\n"advertised.published.host" = "localhost"\n' >"$work/own.toml"
    keeps_data 10001 "a file in the place of the image's" --volume "$dir:/disk" --volume "$work/own.toml:/etc/dohle.toml:ro"
    keeps_data 10001 "--config" --volume "$dir:/disk" --volume "$work/own.toml:/own.toml:ro" -- --config /own.toml

    echo advertised.listeners=PLAINTEXT://localhost:9092 >"$work/server.properties"
    keeps_data 10001 "a server.properties without log.dirs" --volume "$dir:/var/lib/kafka" \
        --volume "$work/server.properties:/mnt/shared/config/server.properties:ro" -- /etc/confluent/docker/run
}

part_bitnami() {
    local root=$PWD login=(kcat -b localhost:9092 -X security.protocol=SASL_PLAINTEXT -X sasl.mechanism=PLAIN -X sasl.username=alice)
    rm -rf "$work/bitnami" && mkdir "$work/bitnami"
    cd "$work/bitnami"
    # shellcheck disable=SC2016  # The backticks are Markdown.
    sed -n '/^## Bitnami/,/^```$/p' "$root/docs/containers.md" | sed '1,/^```sh/d; $d; s/^docker run /podman run --pull=never /' >manual.sh
    container=$(bash -e manual.sh)
    await podman exec "$container" /etc/kafka/docker/run health
    there_and_back "${login[@]}" -X "sasl.password=$(cat alice.password)" || die "the user of kafka_jaas.conf cannot log in"
    ! "${login[@]}" -X sasl.password=wrong -L -m 2 &>/dev/null || die "a wrong password was accepted"
    podman stop "$container" >/dev/null
    podman start "$container" >/dev/null
    await podman exec "$container" /etc/kafka/docker/run health
    [ "$(podman logs "$container" 2>&1 | grep -c '^preparing the volume')" = 1 ] || die "the init script did not run exactly once"
    stop "Bitnami's JAAS file and init scripts"
    cd "$root"
}

# From another container in the network `example_default`: kcat is the host's.
beside() {
    podman run --rm --interactive --network example_default --volume /usr:/usr:ro --volume /usr/lib:/lib:ro --volume /usr/lib64:/lib64:ro \
        --volume "$work/tree/config:/config:ro" --entrypoint /usr/bin/kcat "$base" "$@"
}

# Prints what is needed to tell a fault of the network from a fault of a broker.
describe_network() {
    local name
    for name in $(podman ps --filter network=example_default --format '{{.Names}}'); do
        echo "$name:"
        podman exec "$name" sh -c 'cat /proc/net/arp; for peer in kafka-1 kafka-2 kafka-3; do time nslookup $peer; done' || true
        podman logs --tail 20 "$name"
    done >&2
}

# `example FILE BROKERS HOST-OPTIONS… -- CONTAINER-OPTIONS…`, options of kcat.
example() {
    local file=$1 brokers=$2 compose=(podman-compose --project-name example --file "$1") here=() topic
    shift 2
    while [ "$1" != -- ]; do here+=("$1") && shift; done
    shift
    "${compose[@]}" up --detach &>"$work/compose.log" || die "$(cat "$work/compose.log")"
    has_all() { [ "$(kcat "${here[@]}" -L | grep -c '^  broker ')" = "$brokers" ]; }
    await has_all
    # More topics than brokers: each leads some.
    for topic in $(seq $((brokers * 2))); do
        there_and_back kcat "${here[@]}" || die "$file: the host does not reach every broker ($topic)"
        there_and_back beside "$@" || { describe_network; die "$file: a container does not reach every broker ($topic)"; }
    done
    kcat "${here[@]}" -L | grep '^  broker '
    beside "$@" -L | grep '^  broker '
    "${compose[@]}" down --volumes &>"$work/compose.log" || die "$(cat "$work/compose.log")"
    echo "$file"
}

part_compose() {
    rm -rf "$work/tree" && mkdir -p "$work/tree" && cp -r config "$work/tree"
    cd "$work/tree"
    example config/compose/one.yaml 1 -b localhost:9092 -- -b kafka:9092
    example config/compose/three.yaml 3 -b localhost:9092 -- -b kafka-1:9092
    # Runs the commands at the top of the file, except the last.
    sed -n '/docker compose/d; s/^#   //p' config/compose/tls.yaml | bash -e 2>/dev/null
    local password
    password=$(sed 's/.*password=//; s/]$//' config/compose/secrets/first-users)
    local login=(-X security.protocol=SASL_SSL -X sasl.mechanism=SCRAM-SHA-256 -X sasl.username=admin -X "sasl.password=$password")
    local pem=config/compose/secrets/server.pem
    example config/compose/tls.yaml 1 -b localhost:9093 "${login[@]}" -X "ssl.ca.location=$pem" \
        -- -b kafka:9093 "${login[@]}" -X "ssl.ca.location=/$pem"
    cd - >/dev/null
}

# shellcheck source=compat-tests/clients/kubernetes/parts.sh
. compat-tests/clients/kubernetes/parts.sh

part_testcontainers() {
    local socket=$work/podman.sock image=localhost/dohle:8.0.0
    rm -f "$socket"
    podman system service --time=0 "unix://$socket" &>"$work/service.log" &
    service=$!
    until [ -S "$socket" ]; do sleep 0.1; done
    export DOCKER_HOST=unix://$socket TESTCONTAINERS_RYUK_DISABLED=true
    # The modules look for the ports elsewhere if this script itself runs in a container.
    export TESTCONTAINERS_HOST_OVERRIDE=localhost TESTCONTAINERS_CONNECTION_MODE=docker_host
    java -Xmx512m -XX:TieredStopAtLevel=1 -cp "$work/jars/*" "$client/java/Containers.java" $image
    "$work/testcontainers-go" $image
    "$work/python/bin/python" "$client/python/containers.py" $image
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -addext subjectAltName=DNS:localhost \
        -keyout "$work/node/key.pem" -out "$work/node/certificate.pem" 2>/dev/null
    openssl pkcs12 -export -inkey "$work/node/key.pem" -in "$work/node/certificate.pem" -passout pass:hushhush -out "$work/node/store.p12"
    node "$work/node/containers.js" $image "$work/node/store.p12" "$work/node/certificate.pem"
}

for part in $*; do "part_$part"; done
