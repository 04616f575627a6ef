"""Runs the steps of one transcript with their own directory, ports, environment and process group."""

import contextlib
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

from transcript import Step, output_lines

HERE = Path(__file__).resolve().parent
STEP_TIMEOUT_SECONDS = 300
# Node N has the Kafka port BASE + N, the controller port BASE + 100 + N and the HTTP port BASE + 200 + N, as in `dohle cluster`.
OFFSETS = [kind + node for kind in (0, 100, 200) for node in range(1, 7)]


def reserve_ports() -> tuple[socket.socket, int]:
    """Claims a block in the same way as src/testing/testkit/ports.rs."""
    for first in range(10_000, 32_400, 300):
        with contextlib.suppress(OSError):
            # Round numbers also occur as option values, which must not be masked.
            claim, base = socket.create_server(("127.0.0.1", first)), first + 40
            for offset in OFFSETS:
                socket.create_server(("127.0.0.1", base + offset)).close()
            return claim, base
    sys.exit("all ports for tests are reserved")


class Sandbox:
    def __init__(self, binary: Path, config: Path, version: str) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="frozen-")).resolve()
        self.claim, self.base = reserve_ports()
        self.version = version
        self.stderr = ""
        (self.directory / "bin").mkdir()
        (self.directory / "bin/dohle").symlink_to(binary)
        self.environment = {
            "PATH": f"{self.directory}/bin:{os.environ['PATH']}",
            "HOME": str(self.directory),
            "TZ": "UTC",
            "LC_ALL": "C",
            "BASH_ENV": str(HERE / "functions.sh"),
            "BASE": str(self.base),
            "CONFIG": str(config),
            "FROZEN": str(HERE),
            "PYTHON": sys.executable,
            # With a context, no command falls back to a default address, where a developer's own broker may listen.
            "DOHLE_CONTEXT": "1",
        }
        # The leader stops its process group when its input closes, and therefore also if this program is killed.
        script = "trap '' TERM; read -r _; kill -TERM 0; sleep 1; kill -KILL 0"
        self.leader = subprocess.Popen(["sh", "-c", script], stdin=subprocess.PIPE, process_group=0)

    def run(self, step: Step) -> list[str]:
        done = subprocess.run(
            ["bash", "-o", "pipefail", "-c", step.line[2:]],
            cwd=self.directory,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            process_group=self.leader.pid,
            timeout=STEP_TIMEOUT_SECONDS,
            check=False,
        )
        self.stderr = done.stderr.decode(errors="replace")
        text = done.stdout.decode(errors="backslashreplace").replace(str(self.directory), "DIR")
        text = re.sub(rf"(?<![\d.]){re.escape(self.version)}(?![\d.])", "VERSION", text)
        ports = {str(self.base + offset): str(90_000 + offset) for offset in OFFSETS}
        text = re.sub(r"\b\d{5}\b", lambda number: ports.get(number[0], number[0]), text)
        return output_lines(text, done.returncode, step.modes)

    def close(self, keeps_files: bool) -> None:
        self.leader.communicate()
        self.claim.close()
        if not keeps_files:
            shutil.rmtree(self.directory, ignore_errors=True)
