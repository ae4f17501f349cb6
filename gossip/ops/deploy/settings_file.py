"""Compute the service's settings file and check its secret, from the arguments of `gossipd install`.

tomlkit edits the file, which preserves comments and order. The result is parsed again, as a node would parse
it, to verify that exactly the intended values changed.
"""

import argparse
import json
import os
import re
import socket
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

import tomlkit
from tomlkit.exceptions import TOMLKitError

from gossip.common.addressing.listen import ListenRule
from gossip.common.addressing.own_address import detect_own_ip
from gossip.common.config import secret_file
from gossip.common.config.loader import (
    CERTIFICATE_KEYS,
    ConfigError,
    advertised_address,
    flatten_tables,
    format_assignment,
    load_config,
    merge_value,
    parse_setting,
    validate_setting,
)
from gossip.common.config.setting_types import WILDCARD
from gossip.common.config.variables import Expansion, find_syntax_errors
from gossip.common.util.formatting import abbreviate
from gossip.common.util.manifest import ORIGINALS_DIR
from gossip.common.util.text_file import SECRET_MAX, SETTINGS_MAX, UnreadableError, read_text
from gossip.common.util.toml_file import parse_toml
from gossip.core.settings import Settings, list_role_tags
from gossip.core.text import split_key_value
from gossip.ops.deploy import DeployError, layout, systemd_unit
from gossip.ops.deploy.bootstrap import TRANSITION_COMMENT
from gossip.ops.deploy.credential_verdict import Seeds
from gossip.ops.deploy.listed_entries import track_listed_entries
from gossip.ops.deploy.secret_passes import accepted_secrets, read_binding
from gossip.ops.deploy.target import InstallTarget

# A running cluster is secured in two phases. This is the `tls.mode` for each value of `--close`.
TLS_MODE_BY_PHASE: Final = {"both": "prefer", "tls": "require"}
_INITIAL_FILE: Final = ORIGINALS_DIR / "gossipd.toml"  # users edit config/gossipd.toml
_INITIAL_SETTINGS: Final = ("http.listen=:5101",)  # only for a new settings file
# Only a comment: with the value, a node that root starts by hand with this file would use the service's data.
_DATA_DIR_COMMENT: Final = (
    f'# data_dir = "{layout.DATA_DIR}"  # set by the systemd unit, which overrides this file.\n'
    "# Enable that line if log.sinks names a collector: `--check-config` does not read the unit."
)
_PREFER: Final = re.compile(r"""^[^#\n]*\bmode["']?\s*=\s*(["'])prefer\1.*""", re.MULTILINE)


class PlannedSettings(NamedTuple):
    """The settings file that `install` is about to write."""

    text: str
    settings: Settings
    changes: list[str]  # for the user
    changed_keys: list[str]
    unknown_keys: set[str]  # their values are not known until the service starts
    seeds: Seeds
    listed_record: str | None  # the new text of `layout.LISTED_FILE`, if that changes
    is_open: bool  # any host could join, and the command line does not ask for that
    has_chosen_mode: bool  # the file sets `tls.mode`
    warnings: list[str]  # about variables that the service may lack, and entries that are removed
    notes: list[str]  # about entries that stay although the host's line lacks them


def prepare_settings(
    args: argparse.Namespace, target: InstallTarget, credential: str | None = None
) -> PlannedSettings:
    """Apply `args` to the target's settings file, or to the sample if it has none. Nothing is written.

    `credential` is the secret or pass that will be installed, if any.

    Raises ConfigError for invalid settings, and DeployError if a new secret would cut the running node off.
    """
    path = target.locate(layout.SETTINGS_FILE)
    is_new = target.is_missing(layout.SETTINGS_FILE)
    with suppress(DeployError):  # a dry run may not be allowed to read it
        credential = credential or read_installed_credential(target)
    binding = read_binding(credential)
    has_explicit_mode = bool(args.close) or any(each.startswith("tls.mode") for each in args.set)
    try:
        text = read_text(_INITIAL_FILE if is_new else path, SETTINGS_MAX)
        if is_new:
            text = re.sub(r"(?m)^data_dir = .*", _DATA_DIR_COMMENT, text.replace("`gossipd.py ", "`gossipd "))
        before = _parse_flat(text)
        initial = _initial_values(args, target, has_name=bool(binding.name)) if is_new else {}
        listed = track_listed_entries(target, before, _values_from_args(args, {}))
        given = _values_from_args(args, before | listed.reduced)
        text = set_toml_values(text, {**initial, **listed.reduced, **given})
        if has_explicit_mode:  # the comment marks only a temporary `tls.mode`
            text = re.sub(f" *{re.escape(TRANSITION_COMMENT)}", "", text)
        if TLS_MODE_BY_PHASE.get(args.close) == "prefer":
            text = _PREFER.sub(rf"\g<0>  {TRANSITION_COMMENT}", text, count=1)
    except UnreadableError as error:
        raise ConfigError(f"{path}: {error}") from None
    after = _parse_flat(text)
    environment = systemd_unit.read_service_environment(target, may_reload=not args.dry_run)
    warnings = _check_variables(after, environment) + listed.warnings
    settings, unknown_keys = _load_known_values(after, environment or os.environ, target)
    conflict = binding.explain_conflict(settings.node.name, settings.tags, list_role_tags(settings.checks))
    if conflict and settings.tls.secret and not settings.tls.cert:
        raise ConfigError(
            f"{conflict}; remove the setting with `--name=` or `--tag KEY=`, or issue a new pass"
        )
    if not (after.get("node.listen") or settings.tls.secret):
        example = f"--listen {detect_own_ip()}:5001"  # deb/postinst recognises this refusal by its start
        raise ConfigError(f"expected {example}, or another address at which peers can reach this host")
    changed = [key for key, value in after.items() if value != before.get(key)]
    names_seeds = args.join or ("node.join" in changed and settings.node.join)
    seeds = _compare_seeds(settings, before.get("node.join")) if names_seeds else Seeds.UNNAMED
    if target.is_live_system and args.secret:
        was_unsecured = not _uses_tls(before)
        is_other_cluster = seeds is Seeds.UNNAMED and is_foreign_secret(
            read_secret_text(args.secret), read_installed_credential(target)
        )
        if (was_unsecured and not has_explicit_mode) or is_other_cluster:
            systemd_unit.require_no_live_peers(was_unsecured=was_unsecured)
    changes = [format_assignment(key, after[key]) for key in changed]
    if args.dry_run and target.is_live_system and not after.get("node.listen"):
        address = advertised_address(settings)
        changes.append(f"the node detects its address at every start (currently {address})")
    return PlannedSettings(
        text=text,
        settings=settings,
        changes=changes,
        changed_keys=changed,
        unknown_keys=unknown_keys,
        seeds=seeds,
        listed_record=listed.record,
        is_open=not has_explicit_mode and _is_open(after, settings, unknown_keys),
        has_chosen_mode="tls.mode" in after,
        warnings=warnings,
        notes=listed.notes,
    )


def load_started_settings(plan: PlannedSettings, target: InstallTarget) -> Settings:
    """Return the settings of the service after its start, when its variables are known at the latest."""
    environment = systemd_unit.read_service_environment(target, may_reload=False)
    if environment is None:
        return plan.settings
    return _load_known_values(_parse_flat(plan.text), environment, target)[0]


def _load_known_values(
    values: Mapping[str, object], environment: Mapping[str, str], target: InstallTarget
) -> tuple[Settings, set[str]]:
    """Return the settings, and the keys that get a value only when the service starts. Raises ConfigError."""
    # The service may have variables that this process lacks, so such values cannot be checked here.
    known = {}
    for key, value in values.items():
        expansion = Expansion(key, value, environment=environment)
        if not (expansion.problems or expansion.errors):
            known[key] = (layout.SETTINGS_FILE, value)
    chooser = ListenRule.find_addresses if target.is_live_system else None
    loaded = load_config(
        planned_file=known,
        environment=environment,
        options={"node.data_dir": ("the systemd unit", layout.DATA_DIR)},
        choose_addresses=chooser,
    )
    unknown_keys = values.keys() - known.keys()
    unknown_keys.update(loaded.awaited_keys if target.is_live_system else loaded.listen_rules)
    if not (target.is_live_system or values.get("node.listen")):
        unknown_keys.add("node.listen")
    return loaded.settings, unknown_keys


def _check_variables(values: Mapping[str, object], environment: Mapping[str, str] | None) -> list[str]:
    """Raise ConfigError if the service could not expand `values`. Return warnings if that is uncertain.

    `environment` is what the service will get, or None if it is unknown.
    """
    errors = []
    warnings = []
    for key, value in values.items():
        where = f"{layout.SETTINGS_FILE}: {abbreviate(key)}"
        malformed = find_syntax_errors(key, value)
        for error in dict.fromkeys(
            [*malformed, *Expansion(key, value, environment=environment or {}).errors]
        ):
            if error in malformed:
                errors.append(f"{where}: {error}")
            elif environment is None:
                warnings.append(f"{where}: the service will not start if {error}")
            else:
                errors.append(f"{where}: in the running service, {error}")
    if errors:
        raise ConfigError(*errors)
    return warnings


def _uses_tls(values: Mapping[str, object]) -> bool:
    """Return whether the `values` of a settings file turn TLS on, by a mode or by implication."""
    mode = values.get("tls.mode", "require" if any(map(values.get, CERTIFICATE_KEYS)) else "off")
    return mode != "off" or bool(values.get("tls.secret"))


def _is_open(values: Mapping[str, object], settings: Settings, unknown: Collection[str]) -> bool:
    """Return whether other hosts could join because the file's `values` do not say who may.

    The file decides, not `settings`: those may have a secret from this shell's environment, which the service
    lacks. An unknown `node.listen` is loopback in `settings`, but only as a placeholder.
    """
    if _uses_tls(values) or values.get("gossip.allow"):
        return False
    return "node.listen" in unknown or not advertised_address(settings).is_loopback


def _compare_seeds(settings: Settings, former: object) -> Seeds:
    """Compare the seeds of the command line with `former`, the unvalidated `node.join` of the file."""
    # A cluster's first host has no seeds. Naming itself, as the command for all hosts does, is no move.
    former = former or [str(advertised_address(settings))]
    with suppress(ConfigError):
        if {*settings.node.join}.isdisjoint(validate_setting("node.join", former)):
            return Seeds.NEW
    return Seeds.REPEATED


def _initial_values(
    args: argparse.Namespace, target: InstallTarget, *, has_name: bool = False
) -> dict[str, Any]:
    """Return the defaults for a new settings file: the hostname, `_INITIAL_SETTINGS` and `--at-first`.

    With `has_name`, the pass provides the name.
    """
    values = dict(map(parse_setting, (*_INITIAL_SETTINGS, *args.at_first)))
    name = socket.gethostname().partition(".")[0] if target.is_live_system else ""  # an image has no hostname
    return values if has_name or name in ("", "localhost") else {"node.name": name, **values}


def _parse_flat(text: str) -> dict[str, Any]:
    """Parse the text of a settings file into values keyed by `section.name`."""
    return {key: value for key, (_, value) in flatten_tables(parse_toml(text), layout.SETTINGS_FILE).items()}


def _values_from_args(args: argparse.Namespace, before: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings that the options request, keyed by `section.name`. Raises ConfigError.

    `before` has the file's current values.
    """
    values: dict[str, Any] = {}
    former = str(before.get("node.listen", ""))
    was_wildcard = WILDCARD.match(former) or former.startswith(":")
    if was_wildcard and args.listen and args.listen != former and not WILDCARD.match(args.listen):
        values["node.advertise"] = ""  # it belonged to the wildcard listener
    for key, value in map(parse_setting, args.set):
        values[key] = merge_value(values.get(key, before.get(key)), value)
    if args.join:
        values["node.join"] = validate_setting("node.join", args.join)
    if args.name is not None:
        values["node.name"] = validate_setting("node.name", args.name)
    if args.listen is not None:
        values["node.listen"] = validate_setting("node.listen", args.listen)
    for tag in args.tag:
        pair = split_key_value(tag)
        if pair is None:
            raise ConfigError(f"expected --tag KEY=VALUE, such as --tag role=db; found {abbreviate(tag)}")
        values[f"tags.{pair[0]}"] = pair[1]
    if args.secret is not None:
        values["tls.secret"] = layout.SECRET_FILE
    if args.close:
        values["tls.mode"] = TLS_MODE_BY_PHASE[args.close]
    return values


# The secret.


def read_secret_text(file: str | None) -> str | None:
    """Return the text of a secret or pass file, or None without a file. Raises ConfigError.

    A secret is validated; a pass is only recognised.
    """
    if file is None:
        return None
    try:
        text = read_text(file, SECRET_MAX)
        if secret_file.PASS_PREFIX not in text:
            secret_file.parse_secrets(text)
    except (UnreadableError, ValueError) as error:
        raise ConfigError(f"{abbreviate(file)}: {error}; expected the cluster's secret, or a pass") from None
    return text


def read_installed_credential(target: InstallTarget) -> str | None:
    """Return the secret or pass that the target has now, or None if it has none or the file is damaged.

    The first file in its `tls.secret` is preferred to the default one. Raises DeployError.
    """
    settings = _try_parse((target.read_file(layout.SETTINGS_FILE) or "").removeprefix("\ufeff")) or {}
    configured = settings.get("tls", {}).get("secret") or []
    for name in [*([configured] if isinstance(configured, str) else configured)[:1], layout.SECRET_FILE]:
        path = os.path.join(layout.CONFIG_DIR, os.path.expanduser(str(name)))
        if target.read_file(path) is not None:
            with suppress(UnreadableError):
                return read_text(target.locate(path), SECRET_MAX)  # as a node reads it
    return None


def is_foreign_secret(text: str | None, before: str | None) -> bool:
    """Return whether the secret `text` is from another cluster than `before`, rather than a rotation of it.

    Either may be a pass. Each rotation increments the secret's number. Returns False if either is missing or
    damaged.
    """
    if text is None or before is None:
        return False
    try:
        secrets = accepted_secrets(text)
        newest = max(accepted_secrets(before), key=lambda name: name.number)
    except ValueError:  # a damaged file may be replaced
        return False
    return newest not in secrets and max(name.number for name in secrets) <= newest.number


# Editing TOML.


def set_toml_values(text: str, values: Mapping[str, object]) -> str:
    """Return TOML `text` with each `section.name` in `values` set, preserving everything else.

    A new setting takes the place of its commented-out example, if there is one. Raises UnreadableError if the
    text is invalid or cannot be edited safely.
    """
    wanted = parse_toml(text)
    problem = f"cannot be edited automatically; set {' and '.join(values)} there by hand"
    for key, value in values.items():
        section, _, name = key.partition(".")
        table = wanted.setdefault(section, {})
        plain = json.loads(json.dumps(value))  # tuples become lists, as in parsed TOML
        if isinstance(table, dict) and table.get(name) != plain:
            if name not in table:
                text = _uncomment(text, section, name)
            table[name] = plain
            try:
                document = tomlkit.parse(text)
                document.setdefault(section, tomlkit.table())[name] = plain
            except TOMLKitError, ValueError, RecursionError:
                raise UnreadableError(problem) from None
            text = tomlkit.dumps(document)
    if _try_parse(text) != wanted:
        raise UnreadableError(problem)
    return text


def _uncomment(text: str, section: str, name: str) -> str:
    """Return `text` with the line `# name = ...` of `section` enabled, or unchanged if there is none."""
    for found in re.finditer(rf"^#[ \t]*(?={re.escape(name)}[ \t]*=)", text, re.MULTILINE):
        enabled = text[: found.start()] + text[found.end() :]
        if name in (_try_parse(enabled) or {}).get(section, {}):
            return enabled
    return text


def _try_parse(text: str) -> dict[str, Any] | None:
    """Parse TOML, or return None if it is invalid."""
    try:
        return parse_toml(text)
    except UnreadableError:
        return None
