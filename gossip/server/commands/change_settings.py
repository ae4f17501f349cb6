"""The commands `set` and `reload`, which show, change and reload the settings of a running node."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from gossip.common.config.loader import find_owning_key, find_setting_type, list_settings
from gossip.common.presentation.phrases import escape_text
from gossip.common.util.typos import did_you_mean, find_similar
from gossip.core.redaction import format_setting, redact_setting
from gossip.server.api import ConfigChange, NodeApi
from gossip.server.commands import as_json, as_text, completion
from gossip.server.commands.as_text import escape_input
from gossip.server.commands.registry import (
    ANY,
    CHANGE,
    CommandError,
    CommandOption,
    CommandResult,
    UsageError,
    command,
)

_HOW_TO_ADD = {
    "tags": "no such tag; set tags.role db adds one",
    "checks": "no such health check; set checks.web http://127.0.0.1:8080/ adds one",
    "services": "no such service; set services.shop.port_tag http adds one",
}


@command(
    "set [KEY] [VALUE]",
    "show settings, or change one until a reload",
    arity=ANY,  # a list may contain spaces
    completer=completion.complete_setting,
    options=(CommandOption("changed", "only settings that differ from their defaults"),),
    example="set gossip.interval_s 1.5",
    text_after=1,
    takes_toml=True,
    reports="settings",
    group=CHANGE,
)
def _set(node: NodeApi, args: list[str], *, changed: bool = False, json: bool = False) -> CommandResult:
    """Run `set`: change one setting until the next reload or, without a value, show settings."""
    text = _parse_assignment(args)
    if text is None:
        return _show_settings(node, args[0] if args else "", changed, json)
    key, _, value = (part.strip() for part in text.partition("="))
    if changed:
        raise UsageError("--changed only filters the list of settings, so it takes no new value")
    if find_setting_type(find_owning_key(key)) is None:
        raise _unknown_setting_error(node, key)
    change = node.config.change(text)
    result = _settings_change_result(change, json) or CommandResult(
        (f"{escape_text(key)} is already {escape_input(value)}",)
    )
    return result if json else _add_warnings(result, change)


@command("reload", "reload the settings file", group=CHANGE, reports="settings")
def _reload(node: NodeApi, args: list[str], *, json: bool = False) -> CommandResult:
    """Run `reload`: read the settings again, and show the changes and any warnings about the new values."""
    change = node.config.reload()
    result = _settings_change_result(change, json, "not reloaded: ") or CommandResult(
        ("nothing has changed",)
    )
    return result if json else _add_warnings(result, change)


def _add_warnings(result: CommandResult, change: ConfigChange) -> CommandResult:
    """Append the warnings about the new settings to a text result."""
    warnings = [f"warning: {warning}" for warning in change.warnings]
    return replace(result, lines=(*result.lines, *warnings))


def _settings_change_result(change: ConfigChange, json: bool, error_prefix: str = "") -> CommandResult | None:
    """Report which settings changed and which need a restart. For text output, return None if none did.

    If the change was rejected, raise UsageError or CommandError with `error_prefix` before the reason.
    """
    if change.problem:
        raise (UsageError if change.is_misuse else CommandError)(f"{error_prefix}{change.problem}")
    if json:
        needs_restart = [
            {"setting": key, "value": redact_setting(value), "wanted": redact_setting(wanted)}
            for key, value, wanted in change.needs_restart
        ]
        changed = [
            {"setting": key, "previous": redact_setting(previous), "value": redact_setting(value)}
            for key, previous, value in change.changed
        ]
        fields: as_json.JsonObject = {"changed": changed, "needs_restart": needs_restart}
        if change.warnings:
            fields["warnings"] = [*change.warnings]
        return CommandResult((as_json.encode_line(fields),))
    lines = [*map(as_text.format_setting_change, change.changed)]
    lines += [
        f"{key}: needs a restart, still {format_setting(value)}" for key, value, _ in change.needs_restart
    ]
    return CommandResult(tuple(lines)) if lines else None


def _parse_assignment(args: Sequence[str]) -> str | None:
    """Normalise `KEY VALUE` or `KEY=VALUE` to `KEY=VALUE`. Return None if the arguments have no value."""
    first, rest = (args[0], args[1:]) if args else ("", ())
    if "=" in first or (rest and rest[0].startswith("=")):
        return " ".join(args)
    value = " ".join(word or '""' for word in rest)  # `call` sends "" without its quotes
    return f"{first}={value}" if rest else None


def _show_settings(node: NodeApi, name: str, changed: bool, json: bool) -> CommandResult:
    """Show the setting or section called `name`, or all settings if it is empty.

    `changed` keeps only those that differ from their defaults. Raise UsageError for an unknown name.
    """
    name = find_owning_key(name)
    views = list_settings(node.config.current, name)
    how_to_add = _HOW_TO_ADD.get(name.partition(".")[0], "")
    if not views and not how_to_add:
        raise _unknown_setting_error(node, name)
    if changed:
        views = [view for view in views if view.value != view.default]
    if json:
        rows = [
            {
                "setting": setting.key,
                "value": redact_setting(value),
                "default": redact_setting(default),
                "allowed": setting.allowed,
                "choices": setting.choices or None,
                "needs_restart": setting.restart is not None,
            }
            for setting, value, default in views
        ]
        return CommandResult((as_json.encode_line(rows),))
    if not views:
        return CommandResult((how_to_add or "all settings have their defaults",))
    is_one = views[0].type.key == name
    return CommandResult(
        tuple(as_text.format_setting_details(views[0]) if is_one else as_text.format_settings_table(views))
    )


def _unknown_setting_error(node: NodeApi, name: str) -> UsageError:
    """Return the error for an unknown setting, suggesting a similar one if there is any."""
    keys = [view.type.key for view in list_settings(node.config.current)]
    by_name = {key.partition(".")[2]: key for key in reversed(keys)}
    close = find_similar(name, keys) or by_name.get(find_similar(name.rpartition(".")[2], by_name), "")
    hint = did_you_mean(close, "set lists all settings")
    return UsageError(f"no such setting: {escape_input(name)}; {hint}")
