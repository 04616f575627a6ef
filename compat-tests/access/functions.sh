# shellcheck shell=bash
# The functions and variables that the matrices use. Node N has the configuration N.properties, the context N and the log directory N.

export S=127.0.0.1:$((BASE + 1)) H=127.0.0.1:$((BASE + 201))
export AUTHORIZER=authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer

# Repeats a shell command until it succeeds.
await() {
    local deadline=$((SECONDS + 120))
    until (set +o pipefail && eval "$1") >/dev/null 2>&1; do
        ((SECONDS < deadline)) || return 1
        sleep 0.1
    done
}

# configure N [OPTION=VALUE]...
configure() {
    local node=$1
    shift
    mkdir -p .config/dohle
    echo "bootstrap.servers=127.0.0.1:$((BASE + node))" >".config/dohle/$node.properties"
    # A slow or full machine must not change the output. Of two lines for one option, the last is kept.
    printf '%s\n' "listeners=PLAINTEXT://127.0.0.1:$((BASE + node))" "http.listen=127.0.0.1:$((BASE + 200 + node))" "log.dirs=$PWD/$node" \
        log.flush.timeout.ms=0 log.dirs.min.free.bytes=0 log.durable.journal.bytes=1048576 log.retention.ms=-1 auto.rebalance.disk.percent=100 \
        broker.session.timeout.ms=30000 offsets.topic.num.partitions=1 transaction.state.log.num.partitions=1 \
        share.coordinator.state.topic.num.partitions=1 group.initial.rebalance.delay.ms=0 connection.failed.authentication.delay.ms=0 "$@" |
        tac | awk -F= '!seen[$1]++' >"$node.properties"
}

# background NAME COMMAND...
background() {
    local name=$1
    shift
    rm -f "$name.status"
    (
        env -u DOHLE_CONTEXT "$@" &
        echo $! >"$name.pid"
        wait $!
        echo $? >"$name.status"
    ) >"$name.out" 2>>"$name.log" &
}

# start N [OPTION=VALUE]...
start() {
    configure "$@"
    background "$1" dohle "$1.properties"
    await "[ -e $1.status ] || dohle health $1.properties"
    [ ! -e "$1.status" ] || { tail -n 5 "$1.log" >&2 && return 1; }
}

# Stops a node or another background command, and returns its exit status.
stop() {
    kill "$(<"$1.pid")" && await "[ -s $1.status ]" && return "$(<"$1.status")"
}

# http METHOD PATH [BODY [CURL_ARGUMENT]...] prints the body, and then the status and the content type.
http() {
    curl --silent --globoff --request "$1" "http://$H$2" ${3:+--header Content-Type:application/json --data-binary "$3"} "${@:4}" \
        --write-out '\n%{http_code} %{content_type}\n' | sed '/^$/d; s/ $//'
}

# records COUNT prints input for `dohle produce --json`, with timestamps in 2020.
records() {
    seq 0 $(($1 - 1)) | awk '{ printf "{\"key\":\"k%d\",\"value\":{\"n\":%d},\"timestamp\":1600000%03d000}\n", $1, $1, $1 }'
}

# Creates ca.crt, and NAME.pem with a key and a certificate for each name.
certificates() {
    local request=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes) name
    "${request[@]}" -subj /CN=ca -keyout ca.key -out ca.crt
    for name; do
        "${request[@]}" -subj "/CN=$name" -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1 \
            -keyout - >"$name.pem" || return
    done
}

# Starts node 1 with a SASL listener. The users admin, reader and stranger have the password `secret`, and the context logs in as admin.
start_with_logins() {
    local module=org.apache.kafka.common.security.plain.PlainLoginModule
    start 1 "listeners=SASL_PLAINTEXT://$S" sasl.enabled.mechanisms=PLAIN \
        "listener.name.sasl_plaintext.plain.sasl.jaas.config=$module required user_admin=secret user_reader=secret user_stranger=secret;" "$@" &&
        printf '%s\n' security.protocol=SASL_PLAINTEXT sasl.mechanism=PLAIN sasl.username=admin sasl.password=secret >>.config/dohle/1.properties
}

# Creates the objects that the file `requests` names.
create_objects() {
    dohle topics create t && records 2 | dohle produce t --json && dohle groups reset g -t t --to end --yes &&
        http POST /subjects/t-value/versions '{"schema":"\"string\""}'
} >/dev/null

# Lets a principal read and describe everything.
allow_reading() {
    dohle acls allow "$1" read,describe-configs 'topic/*' && dohle acls allow "$1" read 'group/*' &&
        dohle acls allow "$1" describe,describe-configs cluster
} >/dev/null

probe() { "$PYTHON" "$ACCESS/probe.py" "$@"; }
