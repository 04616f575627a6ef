#!/usr/bin/env python3
"""Tests the Helm chart against a real Kubernetes control plane, which this script starts on 127.0.0.1.

    compat-tests/chart_rollouts.py BINARY [FILTER...]

Needs git, openssl, etcd, kube-apiserver, kube-controller-manager, kubectl and helm. conda-forge has the last five in the packages etcd,
kubernetes-server, kubernetes-client and kubernetes-helm. There is no kubelet: where a test needs a container, it runs as a local process.
"""

import base64
import json
import re
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from clients.kubernetes.control_plane import ControlPlane, free_ports, until

ROOT = Path(__file__).resolve().parent.parent
CHART = str(ROOT / "config/helm/dohle")
# A commit whose chart mounts a shared ConfigMap, and has no rollout guard.
EARLIER_COMMIT = "d743ac92"
OPTION = r"options.log\.retention\.hours=72"
SCRAM = "auth.users={admin,alice},auth.superUsers={admin},auth.mechanisms={SCRAM-SHA-256}"
CONTROLLER = "system:serviceaccount:kube-system:statefulset-controller"


class Release:
    """The release `dohle` in its own namespace."""

    def __init__(self, namespace: str) -> None:
        self.namespace = namespace
        self.ports = free_ports(9)
        self.kubectl(f"create namespace {namespace}")
        self.kubectl(f"label namespace {namespace} pod-security.kubernetes.io/warn=restricted")

    def kubectl(self, words: str, *more: str, stdin: str = "") -> str:
        return plane.check("kubectl", "-n", self.namespace, *words.split(), *more, stdin=stdin)

    def get(self, what: str) -> Any:
        return json.loads(self.kubectl(f"get {what} --ignore-not-found -o json") or "{}")

    def pods(self) -> dict[int, Any]:
        return {int(pod["metadata"]["name"][-1]): pod for pod in self.get("pods").get("items", [])}

    def uids(self) -> dict[int, str]:
        return {index: pod["metadata"]["uid"] for index, pod in self.pods().items()}

    def secret(self, name: str = "dohle") -> dict[str, str]:
        return {key: base64.b64decode(value).decode() for key, value in self.get(f"secret {name}")["data"].items()}

    def helm(self, verb: str, values: str = "", chart: str = CHART) -> list[str]:
        return ["helm", verb, "dohle", chart, "-n", self.namespace, f"--set={values}", *["--reuse-values"] * (verb == "upgrade")]

    def install(self, values: str = "", chart: str = CHART) -> None:
        plane.check(*self.helm("install", values, chart))
        self.start_pods()

    def start_pods(self) -> None:
        until("three pods", lambda: len(self.pods()) == 3)
        for index in range(3):
            self.set_ready(index, True)

    def upgrade(self, values: str = "") -> None:
        plane.check(*self.helm("upgrade", values))

    def rejects(self, values: str, reason: str) -> None:
        result = plane.run(*self.helm("upgrade", values))
        assert result.returncode != 0 and reason in result.stderr, f"{values}: {result.stderr}"

    def sync(self, values: str = "") -> None:
        """Renders and applies the chart, as Argo CD does."""
        self.kubectl("apply -f -", stdin=plane.check(*self.helm("template", values)))

    def set_status(self, what: str, status: dict[str, Any]) -> None:
        self.kubectl(f"patch {what} --subresource=status --type=merge -p", json.dumps({"status": status}))

    def set_ready(self, index: int, is_ready: bool) -> None:
        # Shortens minReadySeconds, but keeps the controller's second pass after it.
        since = (datetime.now(UTC) - timedelta(seconds=3)).isoformat()
        condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": since}
        self.set_status(f"pod dohle-{index}", {"phase": "Running", "conditions": [condition]})

    def await_replacement(self, index: int, before: dict[int, str]) -> None:
        until(f"a new dohle-{index}", lambda: self.uids().get(index) not in (None, before[index]))

    def finish_rollout(self, before: dict[int, str]) -> None:
        for index in 2, 1, 0:
            self.await_replacement(index, before)
            self.set_ready(index, True)

    def is_protected(self, index: int) -> bool:
        command = f"kubectl -n {self.namespace} delete pod dohle-{index} --dry-run=server --as={CONTROLLER}"
        return "the rollout is waiting" in plane.run(*command.split()).stderr

    def await_denial(self, index: int) -> None:
        denial = rf'dohle-{index}\\?" is forbidden.*dohle\.{self.namespace}\..*the rollout is waiting'
        until(f"a denied deletion of dohle-{index}", lambda: re.search(denial, plane.log("controllers")))

    def run_container(self, pod: Any, index: int) -> subprocess.Popen[bytes]:
        """Runs the pod's first container with local paths and loopback addresses."""
        root = plane.work / f"{self.namespace}-{index}"

        def local(text: str) -> str:
            text = text.replace("/etc/kafka/docker/run", binary).replace("/etc/dohle", f"{root}/dohle").replace('"/data"', f'"{root}/data"')
            text = re.sub(r"@dohle-(\d)[\w.-]+:9192", lambda voter: f"@localhost:{self.ports[3 + int(voter[1])]}", text)
            text = re.sub(r"\$POD[\w.-]+", "", text)
            for port, own in zip([9092, 9192, 9404], self.ports[index::3], strict=True):
                text = text.replace(f":{port}", f"localhost:{own}")
            return text

        def field(reference: Any) -> str:
            found = re.fullmatch(r"metadata\.(\w+)\['(.+)'\]", reference["fieldRef"]["fieldPath"])
            return pod["metadata"][found[1]][found[2]] if found else "localhost"

        container, volumes = pod["spec"]["containers"][0], {volume["name"]: volume for volume in pod["spec"]["volumes"]}
        for mount in container["volumeMounts"]:
            volume = volumes[mount["name"]]
            files = self.secret(volume["secret"]["secretName"]) if "secret" in volume else {}
            files |= {item["path"]: local(field(item)) for item in volume.get("downwardAPI", {}).get("items", [])}
            for name, content in files.items():
                path = root / Path(mount["mountPath"]).name / name
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_text(content)
        environment, secret = {"PATH": plane.environment["PATH"], "KAFKA_WORKER_THREADS": "1"}, self.secret()
        for variable in container["env"]:
            if source := variable.get("valueFrom"):
                value = secret[source["secretKeyRef"]["key"]] if "secretKeyRef" in source else field(source)
            else:
                value = re.sub(r"\$\((\w+)\)", lambda name: environment[name[1]], local(variable["value"]))
            environment[variable["name"]] = value
        return plane.start(root.name, [local(word) for word in container["args"]], environment)


def test_an_upgrade_stops_no_second_broker(release: Release) -> None:
    release.install()
    before = release.uids()
    release.set_ready(0, False)
    release.rejects(OPTION, "dohle-0 is not ready")
    release.upgrade("networkPolicy.enabled=true")
    until("the guard", lambda: release.is_protected(2))

    # This command bypasses the chart's checks.
    release.kubectl("rollout restart statefulset/dohle")
    release.await_denial(2)
    until("the event", lambda: "the rollout is waiting" in release.kubectl("describe statefulset dohle"))
    assert release.uids() == before
    release.set_ready(0, True)
    release.await_replacement(2, before)

    # A failure in the middle of the rollout. A broker that is catching up still votes, so it is protected too.
    release.set_ready(0, False)
    release.set_ready(2, True)
    release.await_denial(1)
    release.kubectl("delete pod dohle-0")
    release.await_replacement(0, before)
    release.set_ready(1, False)
    assert release.is_protected(1) and release.uids()[1] == before[1]

    # Replacing a broker that has crashed costs nothing.
    crashed = {"name": "dohle", "state": {"waiting": {"reason": "CrashLoopBackOff"}}}
    release.set_status("pod dohle-1", {"containerStatuses": [crashed]})
    release.await_replacement(1, before)

    release.start_pods()
    release.kubectl("scale statefulset/dohle --replicas=0")
    until("no pods", lambda: not release.pods())


def test_a_failed_rollout_can_be_repaired(release: Release) -> None:
    release.install()
    before = release.uids()
    release.upgrade(r"options.log\.retention\.hours=misspelled")
    release.await_replacement(2, before)
    release.kubectl("delete pod dohle-0")
    release.await_replacement(0, before)
    assert [index for index, pod in release.pods().items() if "misspelled" in json.dumps(pod)] == [2]

    before = release.uids()
    release.upgrade(f"{OPTION},rollout.manual=true")
    for index in 0, 2:
        release.kubectl(f"delete pod dohle-{index}")
        release.await_replacement(index, before)
        release.set_ready(index, True)
    assert [index for index, pod in release.pods().items() if "= 72" in json.dumps(pod)] == [0, 2]
    release.upgrade("rollout.manual=false")
    release.await_replacement(1, before)


def test_an_earlier_installation_keeps_working(release: Release) -> None:
    plane.check("git", "-C", str(ROOT), "archive", f"--output={plane.work}/earlier.tar", EARLIER_COMMIT, "config")
    plane.check("tar", "xf", "earlier.tar")
    release.install(SCRAM, "./config/helm/dohle")
    before, secret, config = release.uids(), release.secret(), release.get("configmap dohle")["data"]
    release.rejects("auth.users={admin}", "alice could still log in")
    release.rejects("fullnameOverride=other", "an empty one")
    release.rejects("existingSecret=missing", "lacks a valid key ensemble")
    release.upgrade(OPTION)
    assert (release.secret(), release.get("configmap dohle")["data"]) == (secret, config)
    assert "AdmissionPolicy" not in plane.check("helm", "get", "manifest", "dohle", "-n", release.namespace)
    release.finish_rollout(before)
    assert "KAFKA_DECLARED_USERS" not in json.dumps(release.pods())

    before = release.uids()
    release.upgrade("rollout.guard=true")
    assert not release.get("configmap dohle") and release.uids() == before
    plane.check("helm", "rollback", "dohle", "1", "-n", release.namespace)
    release.finish_rollout(before)
    assert (release.secret(), release.get("configmap dohle")["data"]) == (secret, config)


def test_the_volume_size_changes_without_a_restart(release: Release) -> None:
    release.install("commonLabels.team=a,external.type=NodePort,external.allowAnonymous=true,external.bootstrap.enabled=true")
    before = release.uids()
    release.rejects("storage.size=40Gi", "--cascade=orphan")
    release.kubectl("delete statefulset dohle --cascade=orphan")
    release.upgrade("storage.size=40Gi,brokers=4")
    until("the adoption", lambda: release.get("statefulset dohle")["status"].get("updatedReplicas") == 4)
    assert release.uids().items() > before.items()
    assert release.get("pvc data-dohle-3")["spec"]["resources"]["requests"]["storage"] == "40Gi"


def test_a_second_sync_keeps_the_secret(release: Release) -> None:
    def run_jobs() -> None:
        (plane.work / "token").write_text(release.kubectl("create token dohle-secret"))
        (plane.work / "namespace").write_text(release.namespace)
        for job in release.get("jobs")["items"]:
            (container,) = job["spec"]["template"]["spec"]["containers"]
            plane.check(binary, container["command"][1], f"--server={plane.url}", "--account=.", *container["args"])

    release.sync(SCRAM)
    run_jobs()
    release.start_pods()
    secret, before = release.secret(), release.uids()
    release.set_ready(0, False)
    until("the guard", lambda: release.is_protected(2))
    release.sync(f"{SCRAM},auth.users={{admin,bob}}")
    run_jobs()
    assert release.secret().items() > secret.items()
    release.await_denial(2)
    release.set_ready(0, True)
    release.finish_rollout(before)


def test_the_preflight_rejects_a_bad_option(release: Release) -> None:
    release.kubectl("create secret generic tls --from-file=ca.crt,tls.crt=ca.crt,tls.key=key")
    release.install(f"{SCRAM},tls.secretName=tls,racks.fromZones=true")
    binding = {"apiVersion": "v1", "kind": "Binding", "metadata": {"name": "dohle-0"}, "target": {"name": "node"}}
    release.kubectl("create -f -", stdin=json.dumps(binding))
    for values, is_valid in (r"options.log\.retention\.hour=72", False), ("auth.users={admin,bob}", True):
        release.kubectl("delete job dohle-preflight --ignore-not-found")
        helm = plane.start("helm", release.helm("upgrade", values))
        job = until("the Job", lambda: release.get("job dohle-preflight"))
        assert (release.run_container(job["spec"]["template"], 0).wait() == 0) == is_valid, plane.log(f"{release.namespace}-0")
        kinds, time = ["SuccessCriteriaMet", "Complete"] if is_valid else ["FailureTarget", "Failed"], "2020-01-01T00:00:00Z"
        status = {"conditions": [{"type": kind, "status": "True"} for kind in kinds], "completionTime": time if is_valid else None}
        release.set_status("job dohle-preflight", status | {"startTime": time})
        assert (helm.wait() == 0) == is_valid, plane.log("helm")
        assert release.get("statefulset dohle")["metadata"]["generation"] == 1 + is_valid


def test_brokers_follow_the_declared_access(release: Release) -> None:
    release.install(f"{SCRAM},tls.generate=true,auth.acls={{allow User:alice read topic/a}},quotas={{user=alice produce=1MiB}}")
    brokers = {index: release.run_container(pod, index) for index, pod in release.pods().items()}
    before, secret, certificate = release.uids(), release.secret(), release.secret("dohle-tls")
    (plane.work / "brokers.crt").write_text(certificate["ca.crt"])

    def listing(user: str, subject: str, index: int = 0) -> str:
        properties = f"security.protocol=SASL_SSL ssl.ca.location=brokers.crt sasl.mechanism=SCRAM-SHA-256 sasl.username={user}"
        properties += f" sasl.password={secret[f'password-{user}']} bootstrap.servers=localhost:{release.ports[index]}"
        result = plane.run(binary, subject, "list", "--command-config=/dev/stdin", stdin=properties.replace(" ", "\n"))
        return f"ok {result.stdout}" if result.returncode == 0 else ""

    until("alice's entries", lambda: all("alice" in listing("admin", subject) for subject in ["users", "acls", "quotas"]))
    assert listing("alice", "topics")
    release.upgrade("auth.users={admin,bob},auth.acls={allow User:bob read topic/b},quotas={user=bob produce=1MiB},tls.extraHosts={a.test}")
    secret = release.secret()
    assert "password-alice" in secret, "the old pods need this key to restart"
    assert release.secret("dohle-tls")["tls.crt"] != certificate["tls.crt"]
    for index in 2, 1, 0:
        release.await_replacement(index, before)
        brokers[index].terminate()
        brokers[index].wait()
        brokers[index] = release.run_container(release.pods()[index], index)
        until("the restarted broker", lambda index=index: listing("admin", "topics", index))
        release.set_ready(index, True)
    until("bob's login", lambda: listing("bob", "topics"))
    assert not listing("alice", "topics")
    for subject in "users", "acls", "quotas":
        entries = listing("admin", subject)
        assert "bob" in entries and "alice" not in entries, entries
    release.upgrade()
    assert "password-alice" not in release.secret()


if len(sys.argv) < 2:
    sys.exit(__doc__)
binary = str(Path(sys.argv[1]).resolve())
with ExitStack() as cleanup:
    plane = ControlPlane(Path(cleanup.enter_context(tempfile.TemporaryDirectory())), cleanup)
    for number, (name, test) in enumerate(list(globals().items())):
        if name.startswith("test_") and any(word in name for word in sys.argv[2:] or [""]):
            try:
                test(Release(f"test{number}"))
            except AssertionError:
                for log in [plane.work / "controllers.log", *plane.work.glob(f"test{number}-*.log")]:
                    print(f"{log.name}:\n{log.read_text()[-2000:]}", file=sys.stderr)
                raise
            print(f"{name}: ok", flush=True)
