"""A Nagios plugin's WARNING passes, while an ordinary program's status 1 fails."""

import pytest

from gossip.common.config.checks import parse_check
from gossip.features.checks.runner import run_check
from gossip.server.api import CheckRemark
from tests.support.processes import DEADLINE_S

DISK = "DISK WARNING - free space: / 71301MiB (68% inode=95%);| /=34178334720B;0;270552530944;0;270552530944"


@pytest.fixture
def run(tmp_path):
    def run_program(output, status=1, name="probe", on_remark=print):
        (tmp_path / "output").write_text(f"{output}\n")
        (tmp_path / name).write_text(f"cat {tmp_path}/output; exit {status}\n")
        return run_check(parse_check(f"exec:sh {tmp_path / name}"), DEADLINE_S, on_remark)

    return run_program


@pytest.mark.parametrize(
    "output",
    [
        DISK,
        "PROCS WARNING: 96 processes | procs=96;1;;0;",
        "CLUSTER WARNING: Service cluster: 1 ok, 1 warning, 0 unknown, 0 critical",
        "NTP WARNING: Offset unknown",
        "WARNING - load average: 4.17, 1.92, 2.91|load1=4.170;0.000;99.000;0;",
        "WARNING - TLS not supported",
        "WARNING: postfix mailq is 5 (threshold w = 1)|unsent=5;1;10;0",
        "perl: warning: Setting locale failed.\nFILE_AGE WARNING: /x is 5 seconds old",
    ],
)
def test_a_warning_passes_only_with_its_own_exit_status(run, output):
    assert run(output) is None
    assert run(output, 2) and run(output, 3)


@pytest.mark.parametrize(
    "output",
    [
        "",
        "WARNING: the shop is down",
        "WARNING:root:cannot connect",
        "WARNING: no TLS\nERROR: cannot connect",
        "WARNING - retrying\ncannot connect",
        "2027-01-05 12:00:00 WARNING - cannot connect",
        "PHP WARNING: no module\nPHP Fatal error: no database",
        "DEPRECATION WARNING: old API\ncould not connect",
        "SHOP WARNING: slow\nTraceback (most recent call last):",
        "cannot connect\nDISK WARNING - 15% free",
    ],
)
def test_an_ordinary_program_fails(run, output):
    assert run(output)


def test_a_bare_warning_needs_the_name_of_a_plugin(run):
    assert run("WARNING: hi", name="check_dummy") is None
    assert run("cannot connect", name="check_dummy") == "cannot connect"
    assert run("WARNING:root:cannot connect", name="check_db")
    assert run("FILE_AGE WARNING: /x is old\nmore details", name="check_file_age") is None


def test_the_warning_is_kept_for_display(run):
    remarks = []
    run(DISK, on_remark=remarks.append)
    assert remarks == [CheckRemark("warning", DISK.partition("|")[0])]
