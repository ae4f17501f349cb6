"""The service's settings file and its secret, as the arguments of `gossipd install` want them.

A change to the file keeps its comments, its order and all else.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import socket
from collections.abc import Mapping, Sequence
from typing import Any, Final

from gossip.config import secret_file
from gossip.config.loader import ConfigError, checked, flat, load_settings, read_setting, shown_setting
from gossip.config.own_address import everywhere, own_ip, port_alone
from gossip.config.setting_types import WILDCARD
from gossip.core.settings import Settings
from gossip.core.text import key_and_value
from gossip.core.wire.address import PORT
from gossip.deploy import layout, service
from gossip.deploy.bootstrap import FOR_NOW
from gossip.deploy.target import System
from gossip.util.formatting import cut
from gossip.util.program import SHIPPED
from gossip.util.text_file import SECRET_MAX, SETTINGS_MAX, Unreadable, read_text
from gossip.util.toml_file import parse_toml

# An open cluster gets a secret in two halves: `--close` names one, and this is its `tls.mode`.
MODES: Final = {"both": "prefer", "tls": "require"}
_AT_FIRST: Final = ("http.listen=:5101", "log.leave_out=pull_finished")  # in a new settings file
_PREFER: Final = re.compile(r"""^\s*mode\s*=\s*(["'])prefer\1""", re.MULTILINE)
_SECTION: Final = re.compile(r"\s*\[\s*([\w-]+)\s*\]\s*(#.*)?")
_ENDS: Final = ("]", '"""', "'''")  # of values with several lines


def settings_of(args: argparse.Namespace, system: System) -> tuple[str, Settings, list[str]]:
    """Return the settings file with what was given, what it means, and what is new; raise ConfigError."""
    path = system.at(layout.SETTINGS)
    is_new = not path.exists()
    is_decided = bool(args.close) or any(each.startswith("tls.mode") for each in args.set)
    try:
        text = read_text(SHIPPED / path.name if is_new else path, SETTINGS_MAX)
        text = text.replace("gossipd.py", "gossipd") if is_new else text
        before = _flat(text)
        text = with_values(text, {**(_at_first(args, system) if is_new else {}), **_given(args, before)})
        if is_decided:  # the file says whether its `tls.mode` is only for now
            text = re.sub(f" *{re.escape(FOR_NOW)}", "", text)
        if MODES.get(args.close) == "prefer":
            text = _PREFER.sub(rf"\g<0>  {FOR_NOW}", text, count=1)
    except Unreadable as error:
        raise ConfigError(f"{path}: {error}") from None
    found = _flat(text)
    settings = load_settings(os.devnull, (), {key: (layout.SETTINGS, value) for key, value in found.items()})
    if not (found.get("node.listen") or settings.tls.secret):
        example = f"--listen {own_ip()}:5001"
        raise ConfigError(f"expected {example}, or another address at which others reach this machine")
    was_open = not before.get("tls.secret") and before.get("tls.mode", "off") == "off"
    is_other = not args.join and is_foreign(secret_of(args.secret), system.text(layout.SECRET))
    if system.is_whole and args.secret and ((was_open and not is_decided) or is_other):
        service.check_alone(was_open=was_open)
    new = [shown_setting(key, value) for key, value in found.items() if value != before.get(key)]
    if args.dry_run and system.is_whole and not found.get("node.listen"):
        address = settings.node.advertise or everywhere(str(PORT), settings.node.join)[1]
        new.append(f"the node chooses its address at each start; now it would be {address}")
    return text, settings, new


def _at_first(args: argparse.Namespace, system: System) -> dict[str, Any]:
    """Return what a new settings file gets unless the arguments say otherwise."""
    values = dict(map(read_setting, (*_AT_FIRST, *args.at_first)))
    name = socket.gethostname().partition(".")[0] if system.is_whole else ""  # an image has none yet
    return values if name in ("", "localhost") else {"node.name": name, **values}


def _flat(text: str) -> dict[str, Any]:
    """Return what a settings file sets, by `section.name`; raise Unreadable."""
    return {key: value for key, (_, value) in flat(parse_toml(text), layout.SETTINGS).items()}


def _given(args: argparse.Namespace, before: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings that the arguments have; raise ConfigError."""
    values: dict[str, Any] = {}
    if args.listen and not WILDCARD.match(args.listen) and WILDCARD.match(before.get("node.listen", "")):
        values["node.advertise"] = ""  # it went with a listener on all interfaces
    values |= map(read_setting, args.set)
    if args.join:
        values["node.join"] = checked("node.join", args.join)
    if args.name is not None:
        values["node.name"] = checked("node.name", args.name)
    if args.listen is not None:
        listen = args.listen
        if port := port_alone(listen):
            listen, values["node.advertise"] = everywhere(port, values.get("node.join", ()))
        values["node.listen"] = checked("node.listen", listen)
    for tag in args.tag:
        pair = key_and_value(tag)
        if pair is None:
            raise ConfigError(f"expected --tag KEY=VALUE, such as --tag role=db; found {cut(tag)}")
        values[f"tags.{pair[0]}"] = pair[1]
    if args.secret is not None:
        values["tls.secret"] = layout.SECRET
    if args.close:
        values["tls.mode"] = MODES[args.close]
    return values


# The secret.


def secret_of(file: str | None) -> str | None:
    """Return the text of a secret or a pass; raise ConfigError."""
    if file is None:
        return None
    try:
        text = read_text(file, SECRET_MAX)
        if secret_file.PASS_BEGINS not in text:
            secret_file.read_secrets(text)
    except (Unreadable, ValueError) as error:
        raise ConfigError(f"{cut(file)}: {error}; expected the cluster's secret, or a pass") from None
    return text


def is_foreign(text: str | None, before: str | None) -> bool:
    """Return whether a file of secrets is another cluster's, and not a later one of the same.

    Each secret has a higher number than the one that it replaces. A pass doesn't tell.
    """
    if text is None or before is None or secret_file.PASS_BEGINS in text + before:
        return False
    try:
        secrets, former = secret_file.read_secrets(text), secret_file.read_secrets(before)
    except ValueError:  # a damaged file lets nobody in
        return False
    newest = max(former)
    return newest not in secrets and max(secrets).number <= newest.number


# The text of the file.


def with_values(text: str, values: Mapping[str, object]) -> str:
    """Return a settings file with these values, where they or their comments stood; raise Unreadable."""
    wanted = parse_toml(text)
    lines = text.splitlines()
    for key, value in values.items():
        section, _, name = key.partition(".")
        table = wanted.setdefault(section, {})
        plain = json.loads(json.dumps(value))  # a list for a tuple, as TOML has it
        if isinstance(table, dict) and table.get(name) != plain:
            table[name] = plain
            _put(lines, section, name, json.dumps(value, ensure_ascii=False))
    changed = "".join(f"{line}\n" for line in lines)
    if _parsed(changed) != wanted:
        raise Unreadable(f"can't be changed by a program; set {' and '.join(values)} there by hand")
    return changed


def _parsed(text: str) -> dict[str, Any] | None:
    try:
        return parse_toml(text)
    except Unreadable:
        return None


def _put(lines: list[str], section: str, name: str, value: str) -> None:
    """Set a value where it stands, where a comment has it, or at the end of its section."""
    key = name if re.fullmatch(r"[\w-]+", name, re.ASCII) else json.dumps(name, ensure_ascii=False)
    new = f"{key} = {value}"
    begins = {at: found[1] for at, line in enumerate(lines) if (found := _SECTION.fullmatch(line))}
    start = next((at for at, begun in begins.items() if begun == section), None)
    if start is None:
        lines += ["", f"[{section}]", new]
        return
    end = next((at for at in begins if at > start), len(lines))
    written = re.escape(name)
    for pattern in (rf"""\s*(?:{written}|"{written}"|'{written}')\s*=""", rf"#\s*{written}\s*="):
        for at in range(start + 1, end):
            if found := re.match(pattern, lines[at]):
                length, comment = _extent(lines[at:end], found.end())
                column = len(lines[at]) - len(comment)
                lines[at : at + length] = [f"{new.ljust(column - 1)} {comment}" if comment else new]
                return
    last = max(at for at in range(start, end) if lines[at].strip())
    lines.insert(last + 1, new)


def _extent(lines: Sequence[str], begin: int) -> tuple[int, str]:
    """Return how many lines a value has that begins in the first one, and the comment behind it."""
    first = lines[0][begin:]
    for end in [*(found.start() for found in re.finditer("#", first)), len(first)]:
        if _parsed(f"x = {first[:end]}"):
            return 1, first[end:]
    for length in range(2, len(lines) + 1):
        may_end = any(mark in lines[length - 1] for mark in _ENDS)
        if may_end and _parsed("x = " + "\n".join([first, *lines[1:length]])):
            return length, ""
    return 1, ""
