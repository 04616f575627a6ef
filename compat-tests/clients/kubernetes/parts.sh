# shellcheck shell=bash disable=SC2154,SC2034  # containers.sh owns $work, $client and $container.
# The parts `kubernetes` and `helm` of containers.sh. Podman containers stand in for pods, and directories for volumes and Secrets.
pods=$work/pods

reset_pods() {
    rm -rf "$pods" && mkdir -p "$pods/secrets" "$work/tree/config"
    podman network exists example_default || podman network create example_default >/dev/null
    podman rm --force --ignore --time 0 dohle-{0,1,2,3} >/dev/null
}

stop_pod() {
    container=$1
    podman stop --time 30 "$1" >/dev/null
    [ "$(podman inspect --format '{{.State.ExitCode}}' "$1")" = 0 ] || die "$1 did not shut down cleanly"
    podman rm "$1" >/dev/null
    rm "$pods/$1.running"
    container=
}

start_pod() {
    local arguments
    mapfile -t arguments <"$pods/$1.pod"
    install --directory --mode 2775 --group 10001 "$pods/$1.disk"
    podman run --detach --name "$1" --network example_default "${arguments[@]}" >/dev/null
    cp "$pods/$1.pod" "$pods/$1.running"
}

await_probes() {
    local probe address
    container=$1
    address=$(podman inspect --format '{{.NetworkSettings.Networks.example_default.IPAddress}}' "$1")
    while read -r probe; do await curl --silent --fail-with-body --noproxy '*' --max-time 5 "$address:$probe"; done <"$pods/probes"
    container=
}

# Brings the containers in line with a manifest, as the StatefulSet controller does.
roll_out() {
    local file pod started=()
    "$work/python/bin/python" "$client/../kubernetes/pods.py" "$1" "$pods" localhost/dohle
    for file in "$pods"/*.running; do
        [ ! -f "$file" ] || [ -f "${file%.running}.pod" ] || stop_pod "$(basename "$file" .running)"
    done
    for file in "$pods"/*.pod; do
        pod=$(basename "$file" .pod)
        [ -f "$pods/$pod.running" ] || { start_pod "$pod" && started+=("$pod"); }
    done
    for pod in "${started[@]}"; do await_probes "$pod"; done
    for file in $(cd "$pods" && printf '%s\n' *.pod | sort --reverse); do
        pod=${file%.pod}
        ! cmp --silent "$pods/$pod.pod" "$pods/$pod.running" || continue
        stop_pod "$pod"
        start_pod "$pod"
        await_probes "$pod"
    done
}

# Renders the release into release.yaml, instead of sending it to Kubernetes.
helm() {
    local file argument
    case $1 in
        install) values=() ;;
        upgrade) [ "$4" = --reuse-values ] || die "the stand-in for helm upgrade requires --reuse-values" ;;
        uninstall)
            for file in "$pods"/*.running; do stop_pod "$(basename "$file" .running)"; done
            return
            ;;
        *) die "no stand-in for helm $1" ;;
    esac
    for argument in "${@:4}"; do [ "$argument" = --reuse-values ] || values+=("$argument"); done
    command helm template "$2" "$3" --namespace default "${values[@]}" >"$pods/release.yaml" 2>"$pods/helm.log" || die "$(cat "$pods/helm.log")"
}

create_secret() {
    local directory=$pods/secrets/$1 source value
    mkdir "$directory"
    for source in "${@:2}"; do
        value=${source#*=}
        case $source in
            --from-literal=*) printf %s "${value#*=}" >"$directory/${value%%=*}" ;;
            --from-file=*) install -m 440 -g 10001 "${value#*=}" "$directory/${value%%=*}" ;;
            *) die "no stand-in for $source" ;;
        esac
    done
}

kubectl() {
    case $* in
        'rollout status statefulset/dohle') roll_out "$pods/release.yaml" ;;
        'create secret generic '*) create_secret "${@:4}" ;;
        'get secret '*' --output jsonpath={.data.'*) base64 "$pods/secrets/$3/$(basename "${5#*.data.}" '}')" ;;
        'exec --stdin '*' -- '*) podman exec --interactive "$3" "${@:5}" ;;
        'exec '*' -- '*) podman exec "$2" "${@:4}" ;;
        # Kubernetes deletes a claim only after its pod is gone.
        'delete pvc data-'*) touch "$pods/${3#data-}.deleted" ;;
        'delete pod '*) stop_pod "$3" ;;
        *) die "no stand-in for kubectl $*" ;;
    esac
    local file
    for file in "$pods"/*.deleted; do
        [ ! -f "$file" ] || [ -f "${file%.deleted}.running" ] || rm -r "$file" "${file%.deleted}.disk"
    done
}

part_kubernetes() {
    local kcat=(beside -b "dohle-0.dohle-brokers:9092,dohle-1.dohle-brokers:9092" -t t) pod
    reset_pods
    create_secret dohle --from-literal=ensemble=a-secret-of-the-test --from-literal=console-password=another-secret
    roll_out config/kubernetes/dohle.yaml
    echo kept | "${kcat[@]}" -P
    # A rolling update in which each pod also loses its disk. In the end only copies of the record are left.
    for pod in dohle-{2,1,0}; do
        stop_pod "$pod"
        rm -rf "$pods/$pod.disk"
        start_pod "$pod"
        await_probes "$pod"
    done
    [ "$("${kcat[@]}" -C -e -q)" = kept ] || die "the record is gone"
    podman rm --force --time 0 dohle-{0,1,2} >/dev/null
    echo "config/kubernetes/dohle.yaml: valid, and a record outlived the loss of each disk"
}

part_helm() {
    local values=() root=$PWD
    reset_pods
    ln -s "$root/config" "$pods/config"
    cd "$pods" || return
    # shellcheck disable=SC2016  # The backticks are Markdown.
    sed -n '/^```sh kubernetes/,/^```/{/^```/!p}' "$root/docs/kubernetes.md" >manual.sh
    # shellcheck source=/dev/null
    . ./manual.sh
    # The page's bucket and host names do not exist. The certificate does not name the address that replaces them.
    helm upgrade dohle config/helm/dohle --reuse-values --set tieredStorage.url=file:///dev/shm/bucket,external.host=
    roll_out release.yaml

    local outside=(kcat -b 127.0.0.1:31090 -X security.protocol=SASL_SSL -X ssl.ca.location=tls.crt -X sasl.mechanism=PLAIN)
    outside+=(-X ssl.endpoint.identification.algorithm=none)
    local admin=("${outside[@]}" -X sasl.username=admin -X "sasl.password=$(cat admin.password)") partition
    "${admin[@]}" -L >metadata
    grep -q 'topic "orders" with 4 partitions' metadata || die "the topic did not survive: $(cat metadata)"
    [ "$(grep -c '^  broker [0-2] at 127.0.0.1:3109[0-2]' metadata)" = 3 ] || die "wrong external addresses: $(cat metadata)"
    for partition in 0 1 2 3; do echo kept | "${admin[@]}" -P -t orders -p $partition; done
    [ "$("${admin[@]}" -C -t orders -e -q | grep -c kept)" = 4 ] || die "an external client cannot read its records"
    "${outside[@]}" -X sasl.username=alice -X "sasl.password=$(cat secrets/dohle/password-alice)" -L >metadata
    grep -q '^ 0 topics' metadata || die "a user sees a topic that no ACL allows"
    echo paid | "${outside[@]}" -X sasl.username=alice -X "sasl.password=$(cat secrets/dohle/password-alice)" -P -t invoices || die "the ACL has no effect"
    ! "${outside[@]}" -X sasl.username=admin -X sasl.password=wrong -L -m 2 &>/dev/null || die "a wrong password was accepted"
    podman exec dohle-0 dohle balance /etc/dohle/dohle.toml >racks
    grep -q '^ *2  *zone-2 ' racks || die "the rack is not the zone: $(cat racks)"
    podman rm --force --time 0 dohle-{0,1,2} >/dev/null
    cd "$root" || return
    echo "config/helm/dohle: installed, scaled, secured and upgraded as docs/kubernetes.md describes"
}
