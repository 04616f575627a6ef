"""Converts the values of broker, topic and group options to the text that brokers read."""

import json
import os
from collections.abc import Mapping, Sequence

from ._warnings import warn

Value = str | int | float | bool | os.PathLike[str]
Options = Mapping[str, Value | Sequence[Value]]
# The options whose items are not separated by commas.
SEPARATORS = {"super.users": ";", "scram.first.users": ";", "http.oidc.scopes": " "}
# These options also read a JSON array.
ACCESS_LISTS = {"declared.users", "declared.acls", "declared.quotas"}


def as_text(options: Options | None) -> dict[str, str]:
    texts = {}
    for name, value in (options or {}).items():
        if "=" in str(name):
            # The rest of the name may be a password.
            warn(f'{str(name).partition("=")[0]}: the name ends at "="; move the rest into the value')
        texts[name] = _join(name, [_scalar(name, item) for item in value]) if isinstance(value, list | tuple) else _scalar(name, value)
    return texts


def _join(name: str, items: list[str]) -> str:
    if name in ACCESS_LISTS:
        if name == "declared.users" and any(set(item) & {",", ";"} for item in items):
            warn(f"{name}: a comma or a semicolon ends the password; use one item per user, without these characters")
        if len(items) == 1 and items[0].lstrip().startswith("["):
            # The item is already an array.
            return items[0]
        return json.dumps(items) if items else ""
    separator = SEPARATORS.get(name, ",")
    # The broker does not split a mapping rule at the commas in its expression.
    if not str(name).endswith("ssl.principal.mapping.rules") and any(separator in item for item in items):
        warn(f"{name}: the broker splits an item at {separator!r}; split the item, or pass the whole value as one string")
    return separator.join(items)


def _scalar(name: str, value: object) -> str:
    if value is None or isinstance(value, bytes | bytearray | Mapping | set | frozenset | list | tuple):
        warn(f"{name}: expected a string, a number, a boolean or a list of these, not {type(value).__name__}; passing str(value)")
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, float) and value.is_integer():
        return str(int(value))
    if isinstance(value, os.PathLike):
        return os.fsdecode(value)
    # The text of an enumeration that derives from str would be its name.
    return str.__str__(value) if isinstance(value, str) else str(value)
