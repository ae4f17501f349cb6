"""Warn about settings that are valid but probably not what the user intended."""

import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path

from gossip.common.config.checks import find_overflow_warning, find_plugin_hints, find_scope_warnings
from gossip.common.config.hooks import EVENT_FILTER
from gossip.common.config.loader import SETTINGS, ConfigError, get_setting_value, validate_setting
from gossip.common.config.shell_operators import find_shell_hint
from gossip.common.config.sinks import find_misplaced_options
from gossip.common.util.disk import DiskHungError, call_disk
from gossip.common.util.formatting import abbreviate, format_value
from gossip.common.util.manifest import omits_edits, omits_security
from gossip.common.util.program import SHIPPED_DIR
from gossip.common.util.typos import did_you_mean, find_quote_typo, find_tag_typo
from gossip.core.redaction import redact_command
from gossip.core.settings import Settings, as_check_table

# The one-word names of settings that are unlikely keys in each table. Others, such as `domain` and `level`,
# are ordinary keys. So are `cluster` and `name` in a log line.
_UNLIKELY_KEYS = ("listen", "advertise", "join", "allow", "trust", "sinks", "secret")
_UNLIKELY_KEYS_BY_TABLE = {
    "tags": (*_UNLIKELY_KEYS, "name", "state", "cluster"),
    "log.fields": (*_UNLIKELY_KEYS, "levels"),
}


def find_setting_warnings(settings: Settings, *, is_typed: bool = True) -> Iterator[str]:
    """Yield a warning for each likely mistake: a typo, or a setting that cannot work as written.

    `is_typed` is false for the arguments of a Python program. These have no shell or TOML syntax to get
    wrong, so a value such as `/items?page=1&size=50` is meant as it is.
    """
    if is_typed:
        yield from _find_typos(settings)
    yield from find_scope_warnings(settings)
    if overflow := find_overflow_warning(settings):
        yield overflow
    yield from find_misplaced_options(settings.log.sinks)


def find_command_hints(settings: Settings) -> Iterator[str]:
    """Yield a hint for each command that may not do what its author expects.

    These are guesses, so unlike a warning about a setting, a hint is no problem for `status` or `doctor`.
    """
    yield from find_plugin_hints(settings)
    texts = [(f"checks.{name}", as_check_table(check)["run"]) for name, check in settings.checks.items()]
    texts += [("notify.urls", text) for text in settings.notify.urls]
    commands = [(key, text, text[len("exec:") :]) for key, text in texts if text.lower().startswith("exec:")]
    commands += [("hooks.run", text, EVENT_FILTER.sub("", text)) for text in settings.hooks.run]
    for key, text, command in commands:
        if hint := find_shell_hint(command):
            yield f"{abbreviate(key)} = {format_value(redact_command(text))}: {hint}"


def find_omitted_edits(paths: Iterable[str]) -> Iterator[str]:
    """Return a warning for each of this package's own files in `paths` that was edited before the build."""
    return map(_describe_omitted_edits, filter(omits_edits, _select_shipped(paths)))


def find_omitted_security(paths: Iterable[str]) -> str | None:
    """Return the first warning of `find_omitted_edits` about a file that kept strangers out, if any."""
    return next(map(_describe_omitted_edits, filter(omits_security, _select_shipped(paths))), None)


def _select_shipped(paths: Iterable[str]) -> list[Path]:
    files = []
    for path in paths:
        with suppress(DiskHungError):  # reading the file reports this
            files.append(Path(call_disk(path, partial(os.path.realpath, path))))
    return [file for file in files if file.parent == SHIPPED_DIR]


def _describe_omitted_edits(file: Path) -> str:
    return (
        f"this package was built from a clone with an edited config/{file.name}, and does not "
        "contain those settings; copy the edited file to this host, and name it with --config"
    )


def _find_typos(settings: Settings) -> Iterator[str]:
    """Yield a warning for each misplaced setting, stray separator and typographic quote."""
    yield from _find_misplaced_settings("tags", settings.tags, settings)
    yield from _find_misplaced_settings("log.fields", settings.log.fields, settings)
    for name, value in settings.tags.items():
        if typo := find_tag_typo(f"{name}={value}"):
            yield f"tags.{abbreviate(name)} = {format_value(value)}: {typo}"
    if typo := find_quote_typo(settings.node.name):
        yield f"node.name = {format_value(settings.node.name)}: {typo}"
    for text in settings.hooks.run:
        if typo := find_quote_typo(text):
            yield f"hooks.run = {format_value(redact_command(text))}: {typo}"


def _find_misplaced_settings(table: str, entries: Mapping[str, str], settings: Settings) -> Iterator[str]:
    """Yield a warning for each entry of `table` that was probably meant to be a setting.

    In TOML, a line appended after [tags] becomes a tag, and one after [log.fields] a field.
    """
    for name, value in entries.items():
        is_distinctive = "_" in name or name in _UNLIKELY_KEYS_BY_TABLE[table]
        if is_distinctive and (intended := _find_intended_setting(name, value, settings)):
            entry = name if name == "secret" else f"{name} = {format_value(value)}"
            yield f"{entry} is in the [{table}] section; {did_you_mean(intended)}"


def _find_intended_setting(name: str, value: str, settings: Settings) -> str:
    """Return the key of a setting called `name` that still has its default and accepts `value`, or ""."""
    for key in SETTINGS:
        section, _, own = key.partition(".")
        if own != name or get_setting_value(settings, key) != get_setting_value(Settings(), key):
            continue
        if own == "listen" and section != "node":  # beside `node.listen`, probably an application's address
            continue
        if key == "tls.secret":  # the secret itself is no valid value, but is the worse mistake
            return key
        with suppress(ConfigError):
            validate_setting(key, value)
            return key
    return ""
