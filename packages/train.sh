#!/usr/bin/env bash
# Runs a mix of everyday traffic through an instrumented binary, for profile-guided optimization. Each process writes its profile to DIR.
#
#   packages/train.sh BINARY DIR
#
# The clients are the binary's own tools, and no workload is a row of the benchmarks. Needs openssl, and 40 free ports on 127.0.0.1 from
# DOHLE_TRAINING_PORT (default: 23900).
set -euo pipefail
dohle=$(realpath "${1:?usage: $0 BINARY DIR}")
mkdir -p "${2:?usage: $0 BINARY DIR}"
# %m merges the counts of all processes into one file.
LLVM_PROFILE_FILE=$(realpath "$2")/dohle-%m.profraw
export LLVM_PROFILE_FILE
port=${DOHLE_TRAINING_PORT:-23900}
work=$(mktemp -d "$(realpath "$2")/training.XXXXXX")
brokers=() clients=()
trap 'kill -9 "${brokers[@]}" "${clients[@]}" 2>/dev/null || true; wait; rm -rf "$work"' EXIT
cd "$work"

"$dohle" install-tools tools >/dev/null
openssl req -x509 -newkey rsa:2048 -nodes -days 1 -subj /CN=training -addext subjectAltName=IP:127.0.0.1 \
    -addext basicConstraints=CA:FALSE -keyout key.pem -out certificate.pem 2>/dev/null
cat key.pem certificate.pem >store.pem
printf '%s\n' security.protocol=SSL ssl.truststore.type=PEM ssl.truststore.location=certificate.pem >tls.properties
awk 'BEGIN {
    for (n = 0; n < 30000; n++)
        printf "customer-%d\t{\"order\":%d,\"status\":\"%s\",\"total\":%.2f,\"note\":\"%*s\"}\n",
            rand() * 5000, n, rand() < 0.2 ? "PAID" : "OPEN", rand() * 900, int(rand() * rand() * 90), ""
}' >orders.tsv
plain=127.0.0.1:$((port + 1)) secured=127.0.0.1:$((port + 11))

start_brokers() {
    local count=$1 id voters=() options
    for id in $(seq "$count"); do voters+=("$id@127.0.0.1:$((port + 20 + id))"); done
    for id in $(seq "$count"); do
        options=("node.id=$id" "log.dirs=$count-$id" "listeners=PLAINTEXT://127.0.0.1:$((port + id)),SSL://127.0.0.1:$((port + 10 + id))"
            "http.listen=127.0.0.1:$((port + 30 + id))" ssl.keystore.type=PEM ssl.keystore.location=store.pem
            "default.replication.factor=$count" log.segment.bytes=33554432 log.cleaner.backoff.ms=1000 group.initial.rebalance.delay.ms=0)
        ((count == 1)) || options+=("ensemble.voters=$(IFS=, && echo "${voters[*]}")")
        "$dohle" "${options[@]/#/--set=}" >>brokers.log 2>&1 &
        brokers+=($!)
    done
    for _ in $(seq 120); do
        (($("$dohle" brokers -b "$plain" --json 2>/dev/null | wc -l) < count)) || return 0
        sleep 0.5
    done
    cat brokers.log >&2
    echo "train: the brokers did not start" >&2 && return 1
}

# Only a clean exit writes a profile.
stop_brokers() {
    kill "${brokers[@]}"
    for pid in "${brokers[@]}"; do wait "$pid"; done
    brokers=()
}

client() {
    # Without the redirection, a background command would read no input.
    "$@" <&0 >/dev/null &
    clients+=($!)
}

wait_for_clients() {
    for pid in "${clients[@]}"; do wait "$pid"; done
    clients=()
}

# produce TOPIC RECORDS PER_SECOND ARGUMENT...
produce() {
    client tools/kafka-producer-perf-test --bootstrap-server "$plain" --topic "$1" --num-records "$2" --throughput "$3" "${@:4}"
}

run_traffic() {
    local codec codecs=(none lz4 zstd snappy gzip)
    "$dohle" topics create -b "$plain" orders logs payments -p 20 >/dev/null
    "$dohle" topics create -b "$plain" customers -p 3 -c cleanup.policy=compact -c segment.ms=500 >/dev/null

    # Steady producers, with consumers at the end of the log.
    client "$dohle" consume -b "$plain" orders --group shipping --follow --raw --limit 40000
    client "$dohle" consume -b "$secured" --command-config tls.properties orders --group billing --follow --raw --limit 40000
    client "$dohle" consume -b "$plain" payments --group ledger --committed --follow --raw --limit 5000
    for codec in "${codecs[@]}"; do produce orders 8000 800 --payload-file orders.tsv --command-property "compression.type=$codec"; done
    produce payments 5000 500 --record-size 300 --transactional-id payments --transaction-duration-ms 50
    produce logs 8000 800 --record-size 700 --command-property acks=1
    wait_for_clients

    # Bulk loads, compaction, and consumers that catch up.
    for codec in "${codecs[@]}"; do
        produce orders 300000 -1 --payload-file orders.tsv --command-property "compression.type=$codec"
        client "$dohle" produce -b "$plain" customers -K $'\t' -z "$codec" <orders.tsv
    done
    produce logs 40000 -1 --record-size 3000
    client tools/kafka-producer-perf-test --bootstrap-server "$secured" --command-config tls.properties --topic logs \
        --num-records 100000 --throughput -1 --record-size 500
    wait_for_clients
    client "$dohle" consume -b "$plain" orders --group archive --raw
    client "$dohle" consume -b "$secured" --command-config tls.properties logs customers --raw
    wait_for_clients
}

for count in 1 3; do
    start_brokers "$count"
    run_traffic
    stop_brokers
done
