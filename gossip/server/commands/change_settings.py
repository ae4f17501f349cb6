"""The commands `set` and `reload`, which show, change and reload the settings of a running node."""

from collections.abc import Iterator, Mapping, Sequence

from msgspec.structs import replace

from gossip.common.config.loader import (
    SettingRow,
    find_owning_key,
    find_setting_type,
    get_setting_value,
    list_settings,
    with_values,
)
from gossip.common.config.suggestions import suggest_keys
from gossip.common.presentation.phrases import escape_text
from gossip.common.util.typos import did_you_mean, find_similar
from gossip.core.redaction import format_setting, redact_setting
from gossip.core.settings import SettingDifference
from gossip.core.text import printable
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

_UNTIL_RELOAD = "this change lasts until the next reload or restart; to keep it, write it to the settings"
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
    change = _apply_change(node, key, text)
    result = _report_change(change, json, f"{escape_text(key)} is already {escape_input(value)}")
    return replace(result, warning=_UNTIL_RELOAD) if change.is_temporary else result


def _apply_change(node: NodeApi, key: str, text: str) -> ConfigChange:
    """Apply the assignment `text` to the setting `key`. It also replaces a value that `tags` has set."""
    override = node.config.list_overrides().get(key)
    change = node.config.change(text)
    if change.problem or override is None or not key.startswith("tags."):
        return change
    value = get_setting_value(node.config.current, key)
    try:
        node.set_tags({key.removeprefix("tags."): value})
    except ValueError as error:  # the certificate binds this tag
        raise CommandError(str(error)) from None
    warnings = change.warnings
    if error_text := node.save():
        warnings += (f"a restart may bring back the former value: {error_text}",)
    changed = () if value == override.value else (SettingDifference(key, override.value, value),)
    return replace(change, changed=changed, warnings=warnings)


@command("reload", "reload the settings file", group=CHANGE, reports="settings")
def _reload(node: NodeApi, args: list[str], *, json: bool = False) -> CommandResult:
    """Run `reload`: read the settings again, and show the changes and any warnings about the new values."""
    return _report_change(node.config.reload(), json, "nothing has changed", "not reloaded: ")


def _report_change(change: ConfigChange, json: bool, if_same: str, error_prefix: str = "") -> CommandResult:
    """Report which settings changed or need a restart, or else the line `if_same`, and any warnings.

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
    warnings = [f"warning: {warning}" for warning in change.warnings]
    return CommandResult((*(lines or [if_same]), *warnings))


def _parse_assignment(args: Sequence[str]) -> str | None:
    """Normalise `KEY VALUE` or `KEY=VALUE` to `KEY=VALUE`. Return None if the arguments have no value."""
    first, rest = (args[0], args[1:]) if args else ("", ())
    if "=" in first or (rest and rest[0].startswith("=")):
        return " ".join(args)
    value = " ".join(word or '""' for word in rest)  # `call` sends "" without its quotes
    return f"{first}={value}" if rest else None


def _show_settings(node: NodeApi, name: str, changed: bool, json: bool) -> CommandResult:
    """Show the setting or section called `name`, or all settings if it is empty, as they are in effect.

    `changed` keeps only those that differ from their defaults. Raise UsageError for an unknown name.
    """
    name = find_owning_key(name)
    overrides = node.config.list_overrides()
    in_effect = with_values(node.config.current, [(key, each.value) for key, each in overrides.items()])
    views = list_settings(in_effect, name)
    removed = {key for key, each in overrides.items() if each.value == ""}  # by `tags KEY=`
    views += [
        row._replace(value="") for row in list_settings(node.config.current, name) if row.type.key in removed
    ]
    how_to_add = _HOW_TO_ADD.get(name.partition(".")[0], "")
    if not views and not how_to_add:
        raise _unknown_setting_error(node, name)
    if changed:
        views = [view for view in views if view.value != view.default]
    sources = {view.type.key: node.config.describe_source(view.type.key) for view in views}
    for key in overrides.keys() & sources.keys():
        given = format_setting(get_setting_value(node.config.current, key))
        overruled = f", overrules {given} from {sources[key]}" if sources[key] else ""
        sources[key] = overrides[key].source + overruled
    if json:
        rows = [
            {
                "setting": setting.key,
                "value": redact_setting(value),
                "default": redact_setting(default),
                "allowed": setting.allowed,
                "choices": setting.choices or None,
                "needs_restart": setting.restart is not None,
                "source": sources[setting.key] or None,
            }
            for setting, value, default in views
        ]
        return CommandResult((as_json.encode_line(rows),))
    if not views:
        return CommandResult((how_to_add or "all settings have their defaults",))
    if views[0].type.key == name:
        return CommandResult(tuple(_format_details(views[0], sources[name])))
    return CommandResult(tuple(_format_table(views, sources)))


def _format_table(views: Sequence[SettingRow], sources: Mapping[str, str]) -> Sequence[str]:
    """Format one line per setting, with its default if the value differs.

    Values are cut to 40 characters, and columns that are empty for all settings are omitted.
    """
    rows = [
        (
            escape_text(setting.key),
            escape_input(format_setting(value)),
            escape_input(format_setting(default)) if value != default else "",
            setting.needs,
            printable(sources[setting.key]),
        )
        for setting, value, default in views
    ]
    columns = zip(("setting", "value", "default", "needs", "source"), *rows, strict=True)
    header, *rows = zip(*(column for column in columns if any(column[1:])), strict=True)
    return as_text.format_table(header, rows)


def _format_details(view: SettingRow, source: str) -> Iterator[str]:
    """Yield a setting's value, its source if it has one, the allowed values, and what a change needs."""
    setting, value, default = view
    as_default = "the default" if value == default else f"by default {format_setting(default)}"
    yield f"{escape_text(setting.key)} is {format_setting(value)}, {as_default}"
    if source:
        yield f"source: {printable(source)}"
    has_unlisted_choices = setting.choices and setting.choices[0] not in setting.allowed
    choices = f": {', '.join(setting.choices)}" if has_unlisted_choices else ""
    yield f"allowed: {setting.allowed}{choices}"
    if not setting.needs:
        yield "a change takes effect immediately"
    elif setting.restart and setting.restart.instead:
        yield f"a change needs a {setting.needs}; {setting.restart.instead} takes effect immediately"
    else:
        yield f"a change needs a {setting.needs}"


def _unknown_setting_error(node: NodeApi, name: str) -> UsageError:
    """Return the error for an unknown setting, suggesting a similar one if there is any."""
    keys = [view.type.key for view in list_settings(node.config.current)]
    close = suggest_keys(name, keys) or ("" if "." in name else find_similar(name, keys))
    hint = did_you_mean(close, "set lists all settings")
    return UsageError(f"no such setting: {escape_input(name)}; {hint}")
