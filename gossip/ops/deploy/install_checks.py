"""Check the settings and the credential that `install` is about to write, so that a refusal changes nothing.

These are the node's own checks, but they run outside the unit: without its user, sandbox and variables.
"""

import tempfile
from collections.abc import Collection, Iterator
from contextlib import chdir, contextmanager
from pathlib import Path
from typing import Final

from gevent.pool import Group

from gossip.common.config.loader import ConfigError, advertised_address, with_values
from gossip.core.settings import LiveSettings, Settings
from gossip.core.wire.reply import RequestFailure
from gossip.ops.deploy import DeployError, layout, systemd_unit
from gossip.ops.deploy.credential_verdict import Answers, classify_change, find_objection
from gossip.ops.deploy.settings_file import PlannedSettings, read_installed_credential
from gossip.ops.deploy.target import InstallTarget, describe_file_error
from gossip.server.check_config import find_tls_faults
from gossip.server.driver.transport import Transport
from gossip.server.net.resolver import narrow_own_name, resolve_all
from gossip.server.net.server import parse_listen_address
from gossip.server.net.source_ip import choose_source_ip
from gossip.server.requirements import find_contradictions, find_start_faults
from gossip.server.tls_setup import load_tls

_PEERS_MAX: Final = 8  # live members to try, besides the seeds


def check_installation(
    plan: PlannedSettings, credential: str | None, file: str | None, target: InstallTarget
) -> None:
    """Raise ConfigError if the node could not start, and DeployError if its cluster would refuse it.

    `credential` is the text for `layout.SECRET_FILE`, from the `file` of `--secret`. Other files and the
    peers are checked only by root on a live system.
    """
    is_on_host = target.is_live_system and target.is_superuser
    unknown = plan.unknown_keys
    changed = plan.changed_keys
    directory = layout.CONFIG_DIR if is_on_host and target.exists(layout.CONFIG_DIR) else "/"
    with chdir(directory), _stage(plan.settings, credential) as settings:
        tls = settings.tls
        # Without either setting, systemd may provide the credential.
        can_load = (tls.secret or tls.cert) if is_on_host else (credential and not (tls.cert or tls.ca))
        faults = [*find_contradictions(settings, unknown)]
        if can_load:
            faults += find_tls_faults(settings, unknown)
        if is_on_host:
            as_service = with_values(settings, [("node.data_dir", layout.DATA_DIR), ("control.socket", "")])
            faults += find_start_faults(as_service, [*map(Path, layout.SERVICE_DIRS)])
        if file:  # the user does not know the temporary file
            faults = [each.replace(tls.secret[0], file) for each in faults]
        if faults:
            raise ConfigError(*faults)
        if is_on_host and can_load:
            installed = read_installed_credential(target)
            if credential not in (None, installed) or any(key.startswith("tls.") for key in changed):
                change = classify_change(credential, installed, plan.seeds, changes_ca="tls.ca" in changed)
                answers = _try_peers(settings, unknown, with_members=not change.is_move)
                if objection := find_objection(change, answers):
                    raise DeployError(objection)


@contextmanager
def _stage(settings: Settings, credential: str | None) -> Iterator[Settings]:
    """Yield settings whose `tls.secret` is a private, temporary file with `credential`, if there is one."""
    if credential is None:
        yield settings
        return
    try:
        with tempfile.NamedTemporaryFile(buffering=0) as file:
            file.write(credential.encode())
            yield with_values(settings, [("tls.secret", (file.name,))])
    except OSError as error:
        raise DeployError(describe_file_error("a temporary file", error)) from None


def _try_peers(settings: Settings, unknown: Collection[str], *, with_members: bool) -> Answers:
    """Connect to the seeds and some live members with the new credential, unless a setting is unknown."""
    if any(key.startswith(("tls.", "node.listen", "node.advertise")) for key in unknown):
        return {}
    own = advertised_address(settings)
    seeds = narrow_own_name(resolve_all(settings.node.join), own)
    peers = {peer for found in seeds.values() if not isinstance(found, str) for peer in found}
    if with_members:
        peers.update([*systemd_unit.find_live_peers()][:_PEERS_MAX])
    peers.discard(own)
    source_ip = choose_source_ip(parse_listen_address(settings.node.listen)[0], own)
    transport = Transport(LiveSettings(settings), source_ip, load_tls(settings.tls, own, lambda _: None))
    unresolved = {name: RequestFailure(found) for name, found in seeds.items() if isinstance(found, str)}
    return dict(zip(map(str, peers), Group().map(transport.fetch_table, peers), strict=True)) | unresolved
