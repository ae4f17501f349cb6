"""What a node with the default settings may import. Every host pays for that in memory and start-up time.

If a new module fails this test, import it only where its feature is turned on. List it here only if every
node needs it.
"""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import launch
from tests.support.processes import HOST, ROOT, environment, free_ports

# These may import what they like, which depends on the Python version and on what else is installed.
LIBRARIES = ("gevent", "msgspec", "nacl.bindings", "structlog")
ANY_MODULE = "*"  # in that package, but not in its subpackages
# The allowed packages, and the allowed modules of each.
MODULES = {
    "gossip": "version",
    "gossip.cli": "interrupts main node",
    "gossip.common": "",
    "gossip.common.addressing": ANY_MODULE,
    "gossip.common.config": """
        checks data_dir errors files hooks hostnames lint lists loader receivers
        setting_types shell_operators sinks suggestions urls variables
    """,
    "gossip.common.control": "credentials sockets",
    "gossip.common.presentation": """
        health_words location_tags member_text outage outage_text phrases problem_text
        uninformed
    """,
    "gossip.common.usage": "arguments command_names selector subcommands",
    "gossip.common.util": """
        atomic_file disk exhaustion folding formatting journal lifeline manifest
        password_redaction paths program python_settings running_node slices standard_ssl system tables
        terminal termination text_file toml_file typos
    """,
    "gossip.core": """
        adversarial_node backoff bounded_dict cause_limit cluster_move effects events fallback_events host
        legacy liveness merge node origin peers performance_data problem_events rate_limit redaction replies
        settings sink_schemes snapshot states text uptime user_messages
    """,
    "gossip.core.adversary": "controller",
    "gossip.core.detection": ANY_MODULE,
    "gossip.core.dissemination": ANY_MODULE,
    "gossip.core.membership": ANY_MODULE,
    "gossip.core.views": """
        check_rules convergence fallback history inspection member_log models node_views
        provenance selection
    """,
    "gossip.core.wire": ANY_MODULE,
    "gossip.features": "",
    "gossip.features.alerts": "announcer own_troubles",
    "gossip.process": """
        address_watch banner hangup log_reload log_status network_wait parent run wiring
    """,
    "gossip.server": """
        api check_config daemon drain_file feature_set overrides read_query reload reload_steps
        requirements restart_rules restore retire_query service_manager snapshot_file start_error tls_setup
    """,
    "gossip.server.commands": """
        arguments as_json as_text audit change change_settings completion messaging notices overview pull
        query_text registry retire selection selection_words shell_builtins show status tokens trace
    """,
    "gossip.server.control": ANY_MODULE,
    "gossip.server.driver": ANY_MODULE,
    "gossip.server.log": """
        catalogue cause_log daemon_events destinations hang_watch local_format logger loss_record
        queued_stream repeats router sink_levels worker_thread writer
    """,
    "gossip.server.log.ship": "event_header",
    "gossip.server.net": """
        client connection fast_path lingering listener name_service queries read_only_socket resolver server
        signatures source_ip stream
    """,
    "gossip.server.net.tls": "errors events",
    "gossip.server.problems": ANY_MODULE,
}
ALLOWED = {*MODULES, *(f"{package}.{name}" for package, names in MODULES.items() for name in names.split())}


def list_imports(home: Path, statement: str, *arguments: str) -> set[str]:
    """Run a statement in a new process, and return the modules that are loaded afterwards."""
    program = f"import gossipd, sys; {statement}; print(*sys.modules)"
    command = [sys.executable, "-c", program, *arguments]
    done = launch.run(command, cwd=ROOT, env=environment(home), stdin=subprocess.DEVNULL)
    assert done.returncode == 0, done.stderr
    return set(done.stdout.splitlines()[-1].split())


@pytest.fixture(scope="module")
def imported(tmp_path_factory: pytest.TempPathFactory) -> set[str]:
    """The modules of a node that has started, and has then stopped at the end of its input."""
    arguments = ("--listen", f"{HOST}:{free_ports(1)[0]}", "--until-eof")
    return list_imports(tmp_path_factory.mktemp("home"), "assert gossipd.run() == 0", *arguments)


def is_allowed(module: str) -> bool:
    package = module.rpartition(".")[0]
    return module in ALLOWED or MODULES.get(package) == ANY_MODULE


def test_a_plain_node_imports_only_the_listed_modules(imported: set[str]) -> None:
    unlisted = sorted(name for name in imported if name.startswith("gossip.") and not is_allowed(name))
    assert not unlisted, f"import these only where they are needed, or list them in MODULES: {unlisted}"


def test_the_list_names_only_what_a_plain_node_imports(imported: set[str]) -> None:
    stale = sorted(name for name in ALLOWED - imported if not name.endswith(ANY_MODULE))
    assert not stale, f"remove these from MODULES: {stale}"


def test_a_plain_node_imports_only_the_listed_libraries(imported: set[str], tmp_path: Path) -> None:
    with_libraries = list_imports(tmp_path, f"import {', '.join(LIBRARIES)}")
    allowed = {"gossip", *sys.stdlib_module_names, *with_libraries}
    packages = {name.partition(".")[0] for name in imported if not name.startswith("_")}
    unlisted = sorted(packages - allowed)
    assert not unlisted, f"import these only where they are needed, or list them in LIBRARIES: {unlisted}"
    assert "http.client" not in imported  # only features speak HTTP
