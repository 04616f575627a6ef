"""Renders the Helm chart without a cluster, and prints one line per value.

    render_chart.py CHART [VALUES]

With VALUES, in the format of `helm --set`, it prints only the lines that they add (>) or remove (<).
"""

import json
import re
import subprocess
import sys
from collections.abc import Iterator

import yaml

# The checksum covers the version, the keys are random, and the alerts have their own step.
OMITTED = {"dohle/config-checksum", "ca.crt", "ca.key", "tls.crt", "tls.key", "tls-combined.pem", "groups"}


def flatten(path: str, value: object) -> Iterator[str]:
    if isinstance(value, dict) and value:
        for name, item in sorted(value.items()):
            yield from flatten(f"{path}.{name}", "omitted" if name in OMITTED else item)
    elif isinstance(value, list) and value:
        for index, item in enumerate(value):
            yield from flatten(f"{path}[{item.get('name', index) if isinstance(item, dict) else index}]", item)
    elif isinstance(value, str) and "\n" in value:
        yield from (f"{path}: {line}" for line in map(str.strip, value.splitlines()) if line and not line.startswith("#"))
    else:
        yield f"{path} = {json.dumps(value)}"


def render(chart: str, *flags: str) -> list[str]:
    command = ["helm", "template", "dohle", chart, "--namespace=default", "--kube-version=1.35.0", *flags]
    text = re.sub(r"(dohle-secret)-[0-9a-f]{7}\b", r"\1-HASH", subprocess.check_output(command, text=True))
    objects = filter(None, yaml.safe_load_all(text))
    named = {f"{item['kind']}/{item['metadata']['name']} ": item for item in objects}
    return [line.replace(".spec.template.spec", "POD") for name in sorted(named) for line in flatten(name, named[name])]


def main() -> None:
    chart, *values = sys.argv[1:]
    lines = render(chart)
    if values:
        changed = render(chart, "--set", *values)
        lines = [f"< {line}" for line in lines if line not in changed] + [f"> {line}" for line in changed if line not in lines]
    print(*lines, sep="\n")


if __name__ == "__main__":
    main()
