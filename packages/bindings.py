#!/usr/bin/env python3
"""Writes a wheel and an npm package that contain a dohle binary for Linux or macOS. Needs only Python's standard library.

Both packages install on any platform, so that one developer's machine cannot break a project's installation. They check the platform on first use.
"""

import argparse
import base64
import gzip
import hashlib
import io
import json
import os
import re
import struct
import sys
import tarfile
import zipfile
from dataclasses import dataclass
from pathlib import Path

PACKAGES = Path(__file__).resolve().parent
ROOT = PACKAGES.parent
ELF, MACH_O = b"\x7fELF", b"\xcf\xfa\xed\xfe"
# By the processor field of the binary's header: the names that Python and Node use.
ELF_ARCHITECTURES = {b"\x3e\x00": ("x86_64", "x64"), b"\xb7\x00": ("aarch64", "arm64")}
MACH_O_ARCHITECTURES = {b"\x07\x00\x00\x01": ("x86_64", "x64"), b"\x0c\x00\x00\x01": ("arm64", "arm64")}
PT_INTERP = 3
LC_BUILD_VERSION = 0x32
# The first version with pwritev.
MIN_MACOS = 11
LEVEL = int(os.environ.get("DOHLE_GZIP_LEVEL", "6"))
MANIFEST = json.loads((PACKAGES / "node/package.json").read_bytes())
PYTHON_MANUAL = (ROOT / "docs/testing-python.md").read_bytes()
NODE_MANUAL = (ROOT / "docs/testing-node.md").read_bytes()

Files = dict[str, bytes]


@dataclass(frozen=True)
class Platform:
    system: str
    """As in Python's `platform.system()`. Node's name is the same in lowercase."""
    machine: str
    cpu: str
    wheel_tags: list[str]


def read_files(directory: Path) -> Files:
    return {path.name: path.read_bytes() for path in sorted(directory.iterdir()) if path.is_file()}


def mode(name: str) -> int:
    return 0o100755 if name.endswith("/dohle") else 0o100644


def is_static(binary: bytes) -> bool:
    start, size, count = struct.unpack_from("<Q14xHH", binary, 32)
    return all(struct.unpack_from("<I", binary, start + index * size) != (PT_INTERP,) for index in range(count))


def macos_version(binary: bytes) -> int:
    """The oldest major version of which every release runs the binary."""
    (count,), at = struct.unpack_from("<I", binary, 16), 32
    for _ in range(count):
        command, size = struct.unpack_from("<II", binary, at)
        if command == LC_BUILD_VERSION:
            minor, major = struct.unpack_from("<HH", binary, at + 12)
            return max(MIN_MACOS, major + (minor > 0))
        at += size
    return MIN_MACOS


def platform_of(binary: bytes) -> Platform | None:
    if binary.startswith(ELF) and binary[18:20] in ELF_ARCHITECTURES:
        machine, cpu = ELF_ARCHITECTURES[binary[18:20]]
        # A dynamically linked binary may need the libraries of the machine that built it.
        systems = ["manylinux_2_17", "musllinux_1_1"] if is_static(binary) else ["linux"]
        return Platform("Linux", machine, cpu, [f"{system}_{machine}" for system in systems])
    if binary.startswith(MACH_O) and binary[4:8] in MACH_O_ARCHITECTURES:
        machine, cpu = MACH_O_ARCHITECTURES[binary[4:8]]
        return Platform("Darwin", machine, cpu, [f"macosx_{macos_version(binary)}_0_{machine}"])
    return None


def write_wheel(out: Path, version: str, platform: Platform, binary: bytes, licenses: Files) -> None:
    # Among several wheels, an installer prefers the one with a tag for its own platform.
    platforms = ["any", *platform.wheel_tags]
    info = f"dohle-{version}.dist-info"
    headers = {
        "METADATA": [
            "Metadata-Version: 2.1",
            "Name: dohle",
            f"Version: {version}",
            f"Summary: {MANIFEST['description']}",
            f"License: {MANIFEST['license']}",
            "Classifier: Framework :: Pytest",
            "Requires-Python: >=3.14",
            "Description-Content-Type: text/markdown",
            "",
            PYTHON_MANUAL.decode(),
        ],
        "WHEEL": ["Wheel-Version: 1.0", "Generator: dohle", "Root-Is-Purelib: false", *(f"Tag: py3-none-{tag}" for tag in platforms)],
        "entry_points.txt": ["[pytest11]", "dohle = dohle.pytest_plugin"],
    }
    files = {f"dohle/{name}": data for name, data in read_files(PACKAGES / "python/dohle").items()}
    files["dohle/platform.txt"] = f"{platform.system} {platform.machine}".encode()
    files[f"dohle-{version}.data/scripts/dohle"] = binary
    files |= {f"{info}/licenses/{name}": data for name, data in licenses.items()}
    files |= {f"{info}/{name}": "\n".join([*lines, ""]).encode() for name, lines in headers.items()}
    record = ""
    for name, data in files.items():
        digest = base64.urlsafe_b64encode(hashlib.sha256(data).digest()).decode().rstrip("=")
        record += f"{name},sha256={digest},{len(data)}\n"
    files[f"{info}/RECORD"] = f"{record}{info}/RECORD,,\n".encode()
    with zipfile.ZipFile(out / f"dohle-{version}-py3-none-{'.'.join(platforms)}.whl", "w") as wheel:
        for name, data in files.items():
            entry = zipfile.ZipInfo(name)
            entry.external_attr = mode(name) << 16
            wheel.writestr(entry, data, zipfile.ZIP_DEFLATED, LEVEL)


def write_npm_package(out: Path, version: str, platform: Platform, binary: bytes, licenses: Files) -> None:
    system = platform.system.lower()
    # npm would refuse to install a package whose `os` or `cpu` does not match.
    manifest = json.dumps(MANIFEST | {"version": version, "builtFor": f"{system} {platform.cpu}"}, indent=2).encode()
    suffix = platform.cpu if system == "linux" else f"{system}-{platform.cpu}"
    files = read_files(PACKAGES / "node") | licenses | {"package.json": manifest, "README.md": NODE_MANUAL, "bin/dohle": binary}
    with (
        gzip.GzipFile(out / f"dohle-{version}-npm-{suffix}.tgz", "wb", LEVEL, mtime=0) as compressed,
        tarfile.open(fileobj=compressed, mode="w") as archive,
    ):
        for name, data in files.items():
            entry = tarfile.TarInfo(f"package/{name}")
            entry.size, entry.mode = len(data), mode(name)
            archive.addfile(entry, io.BytesIO(data))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("out", type=Path, help="the output directory")
    parser.add_argument("licenses", type=Path, nargs="*", help="third-party notices, which a package needs if you distribute it")
    args = parser.parse_args()
    binary = args.binary.read_bytes() if args.binary.is_file() else b""
    platform = platform_of(binary)
    if platform is None:
        sys.exit(f"{args.binary} is not an executable for Linux or macOS on x86_64 or aarch64")
    version = re.findall(r'(?m)^version = "(.*)"', (ROOT / "Cargo.toml").read_text())[0]
    licenses = {path.name: path.read_bytes() for path in [ROOT / "LICENSE", *args.licenses]}
    args.out.mkdir(parents=True, exist_ok=True)
    # A wheel's version has no hyphen: 1.0.0-rc.1 becomes 1.0.0rc1.
    write_wheel(args.out, re.sub(r"-([a-z]+)\.?", r"\1", version), platform, binary, licenses)
    write_npm_package(args.out, version, platform, binary, licenses)


if __name__ == "__main__":
    main()
