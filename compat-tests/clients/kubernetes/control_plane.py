"""A Kubernetes API server with RBAC and the StatefulSet controller, on 127.0.0.1. There is no kubelet, so tests set the status of pods."""

import json
import os
import secrets
import socket
import ssl
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any


def until(what: str, condition: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + 180
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.5)
    return result


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


class ControlPlane:
    """Commands get their own environment, so they cannot reach a cluster in the user's kubeconfig."""

    def __init__(self, work: Path, cleanup: ExitStack) -> None:
        self.work, self.cleanup = work, cleanup
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(work), "KUBECONFIG": str(work / "kubeconfig")}
        port, client_port, peer_port = free_ports(3)
        self.url, etcd, token = f"https://127.0.0.1:{port}", f"http://127.0.0.1:{client_port}", secrets.token_hex()
        self.port, self.token = port, token
        certificate = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1 -keyout key -out ca.crt"
        self.check(*certificate.split())
        (work / "tokens").write_text(f"{token},admin,1,system:masters\n")
        kubeconfig = {
            "clusters": [{"name": "test", "cluster": {"server": self.url, "certificate-authority": "ca.crt"}}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        (work / "kubeconfig").touch(mode=0o600)
        (work / "kubeconfig").write_text(json.dumps(kubeconfig))
        storage = f"""etcd --unsafe-no-fsync --listen-client-urls {etcd} --advertise-client-urls {etcd}
            --listen-peer-urls http://127.0.0.1:{peer_port}"""
        server = f"""kube-apiserver --etcd-servers {etcd} --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --secure-port {port}
            --endpoint-reconciler-type none --service-cluster-ip-range 10.96.0.0/24 --tls-cert-file ca.crt --tls-private-key-file key
            --token-auth-file tokens --authorization-mode RBAC
            --service-account-key-file key --service-account-signing-key-file key --service-account-issuer test"""
        controllers = """kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0
            --use-service-account-credentials --controllers statefulset,garbagecollector,clusterrole-aggregation"""
        self.start("etcd", storage.split())
        self.start("apiserver", server.split())
        until("the API server", lambda: self.run("kubectl", "get", "--raw", "/readyz").returncode == 0)
        self.start("controllers", controllers.split())

    def start(self, name: str, command: list[str], environment: dict[str, str] | None = None) -> subprocess.Popen[bytes]:
        with (self.work / f"{name}.log").open("w") as log:
            process = subprocess.Popen(command, cwd=self.work, env=environment or self.environment, stdout=log, stderr=log, process_group=0)
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)
        return process

    def get(self, path: str) -> Any:
        """Much cheaper than kubectl, for polling."""
        context = ssl.create_default_context(cafile=self.work / "ca.crt")
        with closing(HTTPSConnection("127.0.0.1", self.port, context=context)) as connection:
            connection.request("GET", path, headers={"Authorization": f"Bearer {self.token}"})
            return json.load(connection.getresponse())

    def log(self, name: str) -> str:
        return (self.work / f"{name}.log").read_text()

    def run(self, *command: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        return subprocess.run(command, cwd=self.work, env=self.environment, input=stdin, capture_output=True, text=True, check=False)

    def check(self, *command: str, stdin: str = "") -> str:
        result = self.run(*command, stdin=stdin)
        assert result.returncode == 0 and "violate PodSecurity" not in result.stderr, f"{command}: {result.stderr}"
        return result.stdout
