"""`install` leaves the choice of the IP to the node."""

from argparse import Namespace
from pathlib import Path

import pytest

from gossip.ops.deploy.settings_file import prepare_settings
from gossip.ops.deploy.target import InstallTarget


@pytest.mark.parametrize("listen", [":5001", "wg0", "100.64.0.0/10"])
def test_a_listen_rule_is_written_as_given(listen: str, tmp_path: Path) -> None:
    unset = dict.fromkeys(("close", "secret", "name", "dry_run"))
    args = Namespace(**unset, set=[], at_first=[], join=[], tag=[], listen=listen)
    assert f'\nlisten = "{listen}"' in prepare_settings(args, InstallTarget(str(tmp_path)))[0]
