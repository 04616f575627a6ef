"""Parses transcripts and `differences`, masks the values that vary between runs, and compares output. README.md describes the formats."""

import difflib
import json
import re
from dataclasses import dataclass, field

MASKS = [
    # The transcripts' own timestamps are in 2020, and stay visible.
    (r"\b20(?!20)\d\d-\d\d-\d\d[T ]\d\d:\d\d(:\d\d)?([.:]\d+)?", "TIME"),
    (r"\b(1[7-9]|2\d)\d{11}\b", "1111111111111"),
    (r"[\w-]{22}-[0-9a-f]{16}\b", "CLUSTER"),
    # An id of 22 characters, but no name in camel case.
    (r"(?<![\w-])(?=[\w-]*[A-Z])(?=[\w-]*[a-z])(?![a-z]*(?:[A-Z][a-z]{2,})+\b)[\w-]{22}(?![\w-])", "ID"),
]
NUMBER = re.compile(r"(?<![A-Za-z\d])\d+([.,]\d+)*( ?([KMGT]i?B|B|bytes|ms|min|s)\b)?")
MODES = {"numbers", "shape", "unordered", "growing"}


@dataclass
class Step:
    """A command with its `$` or `~`, the comments above it, and its output."""

    line: str
    comments: list[str]
    output: list[str] = field(default_factory=list)

    @property
    def modes(self) -> set[str]:
        modes = set(self.line.partition("  # ")[2].split())
        if modes - MODES:
            raise ValueError(f"{self.line}: expected modes from {sorted(MODES)}")
        return modes


def parse(text: str) -> list[Step]:
    steps, comments = [], []
    for line in text.split("\n"):
        if line.startswith(("$ ", "~ ")):
            steps.append(Step(line, comments))
            comments = []
        elif not line or line.startswith("#"):
            comments.append(line)
        else:
            steps[-1].output.append(line)
    return steps


def render(steps: list[Step]) -> str:
    return "".join(f"{line}\n" for step in steps for line in [*step.comments, step.line, *step.output])


def as_json(text: str) -> dict | list | None:
    try:
        return json.loads(text) if text.startswith(("{", "[")) else None
    except ValueError:
        return None


def without_numbers(value: object) -> object:
    match value:
        case dict():
            return {name: without_numbers(item) for name, item in value.items()}
        case list():
            return [without_numbers(item) for item in value]
        case str():
            return NUMBER.sub("N", value)
        case bool() | None:
            return value
    return 0


def field_paths(value: object, path: str = "") -> set[str]:
    match value:
        case dict():
            return set().union(*(field_paths(item, f"{path}.{name}") for name, item in value.items())) | {f"{path} object"}
        case list():
            return set().union(*(field_paths(item, f"{path}[]") for item in value)) | {f"{path} list"}
        case None:
            return set()
    return {f"{path} {'string' if isinstance(value, str) else 'boolean' if isinstance(value, bool) else 'number'}"}


def output_lines(text: str, status: int, modes: set[str]) -> list[str]:
    for pattern, mask in MASKS:
        text = re.sub(pattern, mask, text)
    lines = text.replace("\r", "\\r").removesuffix("\n").split("\n") if text else []
    if "shape" in modes:
        lines = sorted({path.strip() for line in lines for path in field_paths(as_json(line)) or [line]})
    if "numbers" in modes:
        for index, line in enumerate(lines):
            value = as_json(line)
            lines[index] = json.dumps(without_numbers(value)) if value else " ".join(NUMBER.sub("N", line).split())
    if "unordered" in modes:
        lines.sort()
    return [f"| {line}" if line else "|" for line in lines] + [f"= {status}"] * (status != 0)


def extends(new: object, old: object) -> bool:
    """Whether `new` equals `old`, apart from added fields."""
    if isinstance(old, dict):
        return isinstance(new, dict) and all(name in new and extends(new[name], item) for name, item in old.items())
    if isinstance(old, list):
        return isinstance(new, list) and len(new) == len(old) and all(map(extends, new, old))
    return type(new) is type(old) and new == old


def breaks(expected: list[str], actual: list[str], modes: set[str]) -> list[str]:
    """Returns the changes that could break a script, in the format of `differences`."""
    known = set(expected)
    documents = [(line, value) for line in expected if (value := as_json(line[2:])) is not None]

    def without_additions(line: str) -> str:
        value = None if line in known else as_json(line[2:])
        return max((old for old, document in documents if extends(value, document)), key=len, default=line)

    actual = [without_additions(line) for line in actual]
    may_grow = bool(modes & {"growing", "shape"})
    if may_grow and known <= set(actual) and all(line in known for line in actual if line.startswith("=")):
        return []
    if "unordered" in modes and sorted(expected) == sorted(actual):
        return []
    changes = []
    for kind, old_start, old_end, new_start, new_end in difflib.SequenceMatcher(None, expected, actual, autojunk=False).get_opcodes():
        if kind == "insert" and old_end < len(expected):
            if may_grow:
                continue
            # The next line marks the position.
            old_end, new_end = old_end + 1, new_end + 1
        elif kind == "insert" and changes:
            old_start, new_start = old_start - 1, new_start - 1
        if kind != "equal":
            changes += [f"-{line}" for line in expected[old_start:old_end]] + [f"+{line}" for line in actual[new_start:new_end]]
    return changes


def patched(output: list[str], changes: list[str]) -> list[str]:
    """A `+` line takes the place of the preceding `-` line, or else goes to the end."""
    output, position = list(output), None
    for change in changes:
        if change.startswith("+"):
            position = len(output) if position is None else position
            output.insert(position, change[1:])
            position += 1
        elif change[1:] in output[position:]:
            position = output.index(change[1:], position or 0)
            del output[position]
        else:
            raise ValueError(f"differences: the transcript has no such line: {change}")
    return output


def apply_differences(transcripts: dict[str, list[Step]], text: str) -> None:
    for entry in text.split("\n\n"):
        lines = [line for line in entry.split("\n") if line and not line.startswith("#")]
        if lines and not re.match(r"# (Wrong result|Security|Restored): \S", entry):
            raise ValueError(f"differences: start the entry with `# Wrong result:`, `# Security:` or `# Restored:`, and why:\n{entry}")
        for change in parse("\n".join(lines[1:])):
            steps = [step for step in transcripts.get(lines[0], []) if step.line == change.line]
            if not steps:
                raise ValueError(f"differences: the transcript {lines[0]} has no step {change.line}")
            for step in steps:
                step.output = patched(step.output, change.output)
