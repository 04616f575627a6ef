"""Stands in for the kubelet: runs a release's brokers and preStop hooks as local processes, and reports their readiness.

Each pod has its own loopback address. Nothing happens between calls of `step`, and grace periods never expire.
"""

import json
import os
import random
import re
import signal
import ssl
import subprocess
from contextlib import closing, suppress
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Any


@dataclass
class Container:
    broker: subprocess.Popen[bytes]
    hook: subprocess.Popen[bytes] | None = None
    is_ready: bool | None = None

    def kill(self) -> None:
        self.broker.kill()
        self.broker.wait()
        if self.hook:
            with suppress(ProcessLookupError):
                os.killpg(self.hook.pid, signal.SIGKILL)


class Kubelet:
    def __init__(self, release: Any) -> None:
        self.release = release
        self.prefix = f"127.{random.randrange(1, 255)}.{random.randrange(256)}.1"
        self.containers: dict[int, Container] = {}
        self.pods: dict[int, Any] = {}

    def close(self) -> None:
        while self.containers:
            self.containers.popitem()[1].kill()

    def localize(self, text: str, index: int) -> str:
        own = f"{self.prefix}{index}"
        text = re.sub(r"@dohle-(\d)[\w.-]+", rf"@{self.prefix}\1", text)
        text = re.sub(r'(?<=["/])(\$POD[\w.-]+)?(?=:9\d{3})', own, text)
        return text.replace("$name-$1.$domain", f"{self.prefix}$1").replace("-p 9405", f"-p {own}:9405").replace(">>/proc/1/fd/2", "")

    def probe(self, index: int) -> bool:
        probe = self.pods[index]["spec"]["containers"][0]["readinessProbe"]["httpGet"]
        address = f"{self.prefix}{index}:9404"
        connection = HTTPConnection(address, timeout=2)
        if probe["scheme"] == "HTTPS":
            connection = HTTPSConnection(address, timeout=2, context=ssl._create_unverified_context())
        with suppress(OSError, HTTPException), closing(connection):
            connection.request("GET", probe["path"])
            return connection.getresponse().status == 200
        return False

    def restart(self, index: int) -> None:
        self.containers[index] = Container(self.release.run_container(self.pods[index], index, self.localize))

    def step(self) -> None:
        self.pods = self.release.pods()
        for index, pod in self.pods.items():
            if "deletionTimestamp" in pod["metadata"]:
                self.terminate(index)
            elif index not in self.containers:
                # Kubernetes deletes a pod gracefully only if it is on a node.
                binding = {"apiVersion": "v1", "kind": "Binding", "metadata": {"name": f"dohle-{index}"}, "target": {"name": "node"}}
                self.release.kubectl("create -f -", stdin=json.dumps(binding))
                self.restart(index)
            elif (is_ready := self.probe(index)) != self.containers[index].is_ready:
                self.containers[index].is_ready = is_ready
                self.release.set_ready(index, is_ready)

    def terminate(self, index: int) -> None:
        container, pod = self.containers.get(index), self.pods[index]
        if not container:
            return
        container.is_ready = False
        lifecycle = pod["spec"]["containers"][0].get("lifecycle")
        if container.broker.poll() is not None:
            self.containers.pop(index).kill()
            self.release.kubectl(f"delete pod dohle-{index} --force --wait=false")
        elif lifecycle and not container.hook:
            container.hook = self.release.run_container(pod, index, self.localize, lifecycle["preStop"]["exec"]["command"])
        elif not container.hook or container.hook.poll() is not None:
            container.broker.terminate()
            container.broker.wait()
