#!/bin/sh
# A broker's preStop hook: pre-stop.sh STATEFULSET DOMAIN VOTERS
#
# The StatefulSet controller deletes the next pod of a rollout even if a pod with a lower id is down. This hook keeps the broker running until
# the other brokers are in sync. It queries only the brokers, so it needs no permissions in Kubernetes.
#
# A rollout stops one pod at a time. If every broker is stopping, or the quorum is already lost, waiting protects nothing and the hook returns.
set -u
name=$1 domain=$2 voters=$(seq 0 $(($3 - 1))) self=$KAFKA_NODE_ID
# Longer than an election, during which no broker has a quorum.
no_quorum_seconds=20

# Kubernetes discards a hook's output, so write to the broker's log.
log() { echo "pre-stop: $*" >>/proc/1/fd/2; }
host() { echo "$name-$1.$domain"; }
health() { dohle health /etc/dohle/dohle.toml --set "http.listen=$(host "$1"):9404" --set "http.tls=$2" ${3:+"$3"} 2>/dev/null; }

# Fails after three seconds. `wget -T` crashes in some builds of BusyBox, and `timeout` leaves a zombie that the broker would not reap.
get() {
    wget -q -Y off -O /dev/null "http://$(host "$1"):$2" &
    for _ in $(seq 60); do
        sleep 0.05
        kill -0 $! || break
    done
    kill $!
    wait $!
} 2>/dev/null

# Both HTTP and HTTPS are tried, because the rollout may change http.tls. Over HTTPS, an image without this flag can check only readiness.
in_sync_flag=$(dohle health --help | grep -o -m 1 -e --in-sync)
is_in_sync() { get "$1" 9404/health/in-sync || health "$1" true "$in_sync_flag" >/dev/null; }
has_quorum() { { health "$1" false || health "$1" true; } | grep -Eq '"status":"(ready|fenced|stalled disk)"'; }
is_stopping() { get "$1" 9405/pod; }

# Sets `others` to the other brokers that vote or have replicas. Fails if there are none, or if this broker is drained and does not vote.
holders=$self
find_others() {
    if table=$(dohle balance /etc/dohle/dohle.toml 2>/dev/null); then
        holders=$(echo "$table" | awk '/^partitions/ { exit } NR > 1 && $3 != 0 { print $1 }')
    else
        log "dohle balance failed; checking only the voters and the last known brokers"
    fi
    members=$(printf '%s\n' "$voters" "$holders" | grep . | sort -nu)
    others=$(echo "$members" | grep -vx "$self") && [ "$others" != "$members" ]
}

find_others || exit 0
# Port 9405 shows the other hooks that this pod is stopping. The server exits with the container.
httpd -f -p 9405 -h /etc/dohle/stopping </dev/null >/dev/null 2>&1 &

needed_at=$(date +%s) logged=
while sleep 2 && find_others; do
    awaited='' all_stopping=true is_needed=false
    for id in $others; do
        if ! is_stopping "$id"; then
            all_stopping=false
            if ! $is_needed && has_quorum "$id" && has_quorum "$self"; then is_needed=true; fi
        elif [ "$id" -lt "$self" ] && is_in_sync "$self"; then
            # The lower id stops first. A broker that is out of sync does not yield, because the other hook is waiting for it.
            awaited="$awaited $name-$id"
            continue
        fi
        is_in_sync "$id" || awaited="$awaited $name-$id"
    done

    if $all_stopping; then
        log "all brokers are stopping"
        # The other hooks need one more round to see this pod.
        sleep 3
        break
    elif [ -z "$awaited" ]; then
        log "the other brokers are in sync; stopping"
        break
    elif $is_needed; then
        needed_at=$(date +%s)
    elif [ $(($(date +%s) - needed_at)) -ge $no_quorum_seconds ]; then
        log "the quorum is lost, or all of its members are being deleted; stopping"
        break
    fi
    if [ "$awaited" != "$logged" ]; then
        log "waiting for$awaited to be in sync; if a pod has failed, repair or delete it"
        log "if a scale-down removed the pod, scale back up; for a non-voter, you can instead run: dohle drain ID /etc/dohle/dohle.toml"
        log "to stop this broker now, which can make partitions unavailable, run: kubectl exec $name-$self -- kill 1"
    fi
    logged=$awaited
done
exit 0
