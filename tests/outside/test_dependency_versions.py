"""Smoke tests of the installed package, with the lowest allowed and the newest version of every dependency.

CI's stage `outside` tries the lowest versions on Python 3.14. The other combinations are marked `long`. Each
Python comes from conda-forge, unless it runs the tests.
"""

import csv
import json
import subprocess
import sys
import tomllib
import urllib.request
from contextlib import closing

import pytest
from dns import query
from dns.message import make_query
from packaging.requirements import Requirement

from tests.outside.programs import conda
from tests.support.polling import wait_until
from tests.support.processes import (
    DEADLINE_S,
    HOST,
    LONG_TIMEOUTS,
    ROOT,
    HeadlessNode,
    Process,
    environment,
    free_ports,
    settings,
)
from tests.support.terminal.emulator import Terminal

PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
DEPENDENCIES = PYPROJECT["project"]["dependencies"]
EXTRAS = PYPROJECT["project"]["optional-dependencies"]
THIS_PYTHON = "{}.{}".format(*sys.version_info)


def lowest(requirements):
    """Return a pin of each package's lower bound."""
    return [
        f"{each.name}=={bound.version}"
        for each in map(Requirement, requirements)
        for bound in each.specifier
        if bound.operator == ">="
    ]


def run(home, *command):
    result = subprocess.run(command, env=environment(home), cwd=home, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def install(venv, extras, pins, python=sys.executable):
    """Install gossipd with these extras and pins into a new virtual environment; return its bin directory."""
    subprocess.run([python, "-m", "venv", venv], check=True)
    pip = (venv / "bin" / "python", "-m", "pip", "install", "--quiet", "--no-compile")
    subprocess.run([*pip, *lowest(PYPROJECT["build-system"]["requires"])], check=True)
    subprocess.run([*pip, "--no-build-isolation", f"{ROOT}[{','.join(extras)}]", *pins], check=True)
    return venv / "bin"


@pytest.fixture(
    scope="module",
    ids="-".join,
    params=[
        ("lowest", "3.14"),
        pytest.param(("newest", "3.14"), marks=pytest.mark.long),
        pytest.param(("lowest", "3.15"), marks=pytest.mark.long),
        pytest.param(("newest", "3.15"), marks=pytest.mark.long),
    ],
)
def programs(request, tmp_path_factory):
    """Everything except Locust, which has a test of its own."""
    versions, python_version = request.param
    python = sys.executable if python_version == THIS_PYTHON else conda(f"python={python_version}", "python")
    extras = [name for name in EXTRAS if name != "locust"]
    requirements = [*DEPENDENCIES, *(each for name in extras for each in EXTRAS[name])]
    pins = lowest(requirements) if versions == "lowest" else []
    return install(tmp_path_factory.mktemp(versions), extras, pins, python)


@pytest.fixture
def start_node(programs, spawn):
    class InstalledNode(HeadlessNode):
        program = (str(programs / "gossipd"),)

    def start(*options):
        node = spawn(InstalledNode, free_ports(1)[0], *options, *LONG_TIMEOUTS)
        node.wait_event("control_opened")
        return node

    return start


def test_every_dependency_has_a_lower_bound():
    requirements = [*DEPENDENCIES, *(each for extra in EXTRAS.values() for each in extra)]
    bounded = {Requirement(pin).name for pin in lowest(requirements)}
    assert bounded == {Requirement(each).name for each in requirements}


def test_an_encrypted_cluster_serves_metrics_dns_and_templates(programs, start_node, tmp_path):
    gossipd, secret = programs / "gossipd", tmp_path / "cluster.secret"
    secret.touch(0o600)
    secret.write_text(run(tmp_path, gossipd, "secret"))
    http, dns = free_ports(2)
    services = settings(http__listen=f":{http}", dns__listen=f":{dns}", node__data_dir=tmp_path / "data")
    first = start_node("--secret", str(secret), *services)
    second = start_node("--secret", str(secret), "--name", "web-1", "--join", first.address)
    first.wait_event("member_added", member=second.address)

    def resolve():
        return query.udp(make_query("web-1.node.gossip", "A"), HOST, DEADLINE_S, dns).answer

    wait_until(resolve, "an answer from DNS")
    assert str(resolve()[0][0]) == HOST
    with urllib.request.urlopen(f"http://{HOST}:{http}/metrics") as response:
        assert 'gossipd_members{status="ok"} 2' in response.read().decode()
    options = ("--template", "hosts", "--output", tmp_path / "hosts", "--socket", first.address)
    run(tmp_path, gossipd, "follow", "--once", *options)
    assert "web-1.node.gossip" in (tmp_path / "hosts").read_text()

    for _ in range(3):
        run(tmp_path, gossipd, "secret", "--next", secret)
        for node in (first, second):
            run(tmp_path, gossipd, "call", "--socket", node.address, "reload")
    run(tmp_path, gossipd, "call", "--socket", second.address, "state", "7")
    first.wait_event("state_changed", member=second.address, state=7)
    assert [(node.stop(), node.stderr) for node in (second, first)] == [(0, ""), (0, "")]


def test_the_shell_completes_commands_and_aligns_wide_characters(programs, tmp_path):
    address = f"{HOST}:{free_ports(1)[0]}"
    command = [str(programs / "gossipd"), "--listen", address, "--name", "東京"]
    with closing(Terminal(tmp_path, command)) as terminal:
        terminal.wait_line("東京>")
        terminal.type("memb\t")
        terminal.wait_line(r"東京> members \[NAME.*")
        terminal.type("\r")
        terminal.wait_line(r"name  address +state.*")
        terminal.wait_line(rf"東京  {address} .*")
        terminal.type("quit\r")
        assert terminal.wait_exit() == 0


def test_the_library_and_the_load_tester_work(programs, start_node, tmp_path):
    node = start_node()
    program = f"import gossip\nwith gossip.Cluster({node.address!r}) as c: print(len(c.wait_for(2)))"
    assert run(tmp_path, programs / "python", "-c", program) == "2\n"
    options = ("--clients", "5", "--pulls", "100", "--warmup-s", "0", "--json")
    assert json.loads(run(tmp_path, programs / "gossipd", "load", node.address, *options))["pulls"] == 100


def test_the_http_client_and_the_settings_editor_work(programs, start_node, tmp_path):
    (http,) = free_ports(1)
    check = settings(http__listen=f":{http}", checks__own=f"http://{HOST}:{http}/metrics")
    start_node(*check).wait_event("member_well")
    program = (
        "from gossip.ops.deploy.settings_file import set_toml_values\n"
        "print(set_toml_values('[node]\\nstate = 1  # mine\\n', {'tags.role': 'db'}))"
    )
    edited = run(tmp_path, programs / "python", "-c", program)
    assert tomllib.loads(edited) == {"node": {"state": 1}, "tags": {"role": "db"}}
    assert "# mine" in edited


def test_the_simulator_plots_and_runs_on_dask(programs, spawn, tmp_path):
    class Dask(Process):
        program = (str(programs / "dask"),)

    (port,) = free_ports(1)
    spawn(Dask, "scheduler", "--host", HOST, "--port", str(port), "--no-dashboard")
    spawn(Dask, "worker", f"{HOST}:{port}", "--no-nanny", "--no-dashboard")
    simulate = (programs / "gossipd", "sim", "--nodes", "5", "--rounds", "4", "--trials", "2", "--json")
    local = run(tmp_path, *simulate, "--plot", tmp_path / "chart.svg")
    assert "<svg" in (tmp_path / "chart.svg").read_text()
    assert run(tmp_path, *simulate, "--dask", f"{HOST}:{port}") == local


def test_locust_reports_fractions_of_a_millisecond(start_node, spawn, tmp_path):
    locust = install(tmp_path / "venv", ["locust"], lowest(EXTRAS["locust"])) / "locust"
    (locustfile,) = (tmp_path / "venv").glob("lib/*/site-packages/gossip/**/locustfile.py")
    report = tmp_path / "run_stats.csv"

    class Locust(Process):
        program = (str(locust), "--locustfile", str(locustfile), "--headless")

    def percentiles():
        rows = csv.DictReader(report.read_text().splitlines() if report.exists() else ())
        cells = [row[column] for row in rows for column in row if column.endswith("%")]
        return [float(cell) for cell in cells if cell not in (None, "", "N/A")]

    load = spawn(Locust, "--host", start_node().address, "--users", "3", "--csv", str(tmp_path / "run"))
    wait_until(lambda: any(each % 1 for each in percentiles()), lambda: load.stderr)
    assert load.stop() == 0
