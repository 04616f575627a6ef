"""Lists the commands and routes, and finds those without a transcript. As a program, it prints the flags and aliases of every command."""

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

from transcript import Step

HERE = Path(__file__).resolve().parent
SOURCES = HERE.parent.parent / "src"


def help_pages(binary: Path | str, words: tuple[str, ...] = ()) -> Iterator[tuple[str, str]]:
    page = subprocess.check_output([binary, *words, "-h"], text=True)
    yield " ".join(["dohle", *words]), page
    for name in re.findall(r"^  (?!help |dohle )([a-z][a-z-]+)  ", page.partition("\nOptions:")[0], re.MULTILINE):
        yield from help_pages(binary, (*words, name))


def commands(binary: Path) -> set[str]:
    hidden = re.findall(r"#\[command\(hide = true\)\]\s+(\w+)", (SOURCES / "tools/cli/lib.rs").read_text())
    tools = re.findall(r'^    "(kafka-[a-z-]+)" \w+,', (SOURCES / "tools/kafka_tools/lib.rs").read_text(), re.MULTILINE)
    listed = [command for command, _ in help_pages(binary)]
    assert hidden and tools and len(listed) > 80, "the commands are declared in a new way; update inventory.py"
    return {*listed, *tools, *("dohle " + re.sub(r"\B([A-Z])", r"-\1", name).lower() for name in hidden)}


def routes() -> set[str]:
    """Returns `METHOD PATH` for each route outside tests, each console action, and each root path of the schema registry."""
    found = set()
    for file in SOURCES.rglob("*.rs"):
        if not {"tests", "tests.rs"} & set(file.relative_to(SOURCES).parts):
            code = file.read_text().partition("\nmod tests {")[0]
            found |= {f"POST /console/actions/{slug}" for slug in re.findall(r'^    slug: "([a-z-]+)",', code, re.MULTILINE)}
            declared = re.findall(r'\.(get|put|post|delete|any)\(\s*"(/[^"]*)",\s*[A-Z]', code)
            found |= {f"{method.upper()} {path}" for method, path in declared}
    actions = re.findall(r'^    \w+ "([a-z-]+)" "', (SOURCES / "services/console/actions/action.rs").read_text(), re.MULTILINE)
    roots = re.findall(r'^    "(/[\w/-]+)",', (SOURCES / "services/registry/logic/route.rs").read_text(), re.MULTILINE)
    assert actions and roots and len(found) > 80, "the routes are declared in a new way; update inventory.py"
    return found | {f"POST /console/actions/{action}" for action in actions} | {f"ANY {root}{{*rest}}" for root in roots}


def gaps(binary: Path, steps: list[Step]) -> list[str]:
    scripts = "\n".join(step.line for step in steps)
    missing = {command for command in commands(binary) if not re.search(rf"{command}(?![\w-])", scripts)}
    requests = "\n".join(line for step in steps if step.line.startswith("~ probe ") for line in step.output)
    for route in routes():
        pattern = re.sub(r"\{\w+\}", "[^/ ?]+", re.sub(r"\{\*\w+\}", "[^ ]*", route)).replace("ANY", "[A-Z]+")
        if not re.search(rf" {pattern}(\?| |$)", requests, re.MULTILINE):
            missing.add(route)
    file = HERE / "unrecorded"
    excused = set(re.findall(r"^([^#\n][^:\n]*): \S", file.read_text(), re.MULTILINE))
    problems = [f"no transcript covers `{name}`; add `{name}: REASON` to {file}" for name in sorted(missing - excused)]
    return problems + [f"`{name}` is covered or no longer exists; remove it from {file}" for name in sorted(excused - missing)]


def print_flags() -> None:
    for command, page in help_pages("dohle"):
        for line in page.splitlines():
            if entry := re.match(r" +(?:(-\w), )?(--(?!help)[\w-]+|(?<=^  )[a-z-]+(?=  ))( <)?", line):
                short, name, value = entry.groups()
                lists = re.findall(r"\[(?:alias|aliases|possible values): ([^]]*)\]", line)
                facts = [short, *re.findall(r"\[(default: \S+)\]", line), *(item for items in lists for item in items.split(", "))]
                # One fact per line, so that a new alias or value is an addition.
                for fact in [f" ({fact})" for fact in facts if fact] + [""]:
                    print(f"{command} {name}{' VALUE' if value else ''}{fact}")


if __name__ == "__main__":
    print_flags()
