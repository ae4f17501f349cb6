"""The table of subcommands. Dispatch, `--help`, docs/COMMANDS.md and the shell's hints all come from it.

To add a subcommand, add a row and run `make docs`. A row names its function as a package's entry point does,
so reading the table imports no command.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from gossip.common.usage.command_names import READ_ONLY_COMMANDS


class Subcommand(NamedTuple):
    """One word that may follow `gossipd`.

    `entry_point` is `module:function`. The function takes the remaining arguments and returns the exit
    status. A row without one is a shell command, which the command line passes to `call`. SIGHUP stays
    blocked unless `ends_on_hangup` is set, or the command unblocks it.
    """

    name: str
    group: str
    summary: str
    entry_point: str = ""
    ends_on_hangup: bool = False


_INSPECT = "inspect"
_RUN = "run a node"
_DEPLOY = "deploy"
_LEARN = "test and learn"
_TABLE = (
    Subcommand("members", _INSPECT, "list the members, with their health and tags"),
    Subcommand("status", _INSPECT, "summarize a node and any current problems"),
    Subcommand("services", _INSPECT, "list the named services and their instances"),
    Subcommand("checks", _INSPECT, "run this host's health checks now"),
    Subcommand(
        "watch",
        _INSPECT,
        "show the cluster live, in full screen",
        "gossip.ops.attach:run_watch",
        ends_on_hangup=True,
    ),
    Subcommand("doctor", _INSPECT, "diagnose a node and suggest fixes", "gossip.cli.node:run_doctor"),
    Subcommand(
        "settings",
        _INSPECT,
        "describe the settings and their defaults",
        "gossip.cli.reference:print_settings",
    ),
    Subcommand("events", _INSPECT, "describe the events in the log", "gossip.cli.reference:print_events"),
    Subcommand(
        "files",
        _INSPECT,
        "print a template, the systemd unit or a manual page",
        "gossip.cli.reference:print_files",
    ),
    Subcommand(
        "attach", _RUN, "open a shell on a running node", "gossip.ops.attach:run_attach", ends_on_hangup=True
    ),
    Subcommand(
        "call",
        _RUN,
        "run shell commands, also from standard input, on a running node",
        "gossip.ops.call:run_call",
        ends_on_hangup=True,
    ),
    Subcommand("join", _RUN, "make a running node join a cluster"),
    Subcommand("leave", _RUN, "leave the cluster gracefully and stop the node"),
    Subcommand("reload", _RUN, "reload the settings of a running node"),
    Subcommand("retire", _RUN, "make all nodes forget a former member"),
    Subcommand("drain", _RUN, "take this host out of service for maintenance"),
    Subcommand("undrain", _RUN, "return this host to service"),
    Subcommand(
        "follow",
        _RUN,
        "render the members into a file on every change",
        "gossip.ops.follow.command:main",
        ends_on_hangup=True,
    ),
    Subcommand(
        "install",
        _DEPLOY,
        "install a node as a service, locally or over ssh",
        "gossip.ops.deploy.install_command:install",
    ),
    Subcommand("uninstall", _DEPLOY, "remove the service", "gossip.ops.deploy.install_command:uninstall"),
    Subcommand(
        "secret", _DEPLOY, "generate or rotate the cluster secret", "gossip.ops.deploy.secret_commands:secret"
    ),
    Subcommand(
        "pass",
        _DEPLOY,
        "issue a pass, with which a node joins without the secret",
        "gossip.ops.deploy.secret_commands:issue_pass",
    ),
    Subcommand(
        "roll",
        _DEPLOY,
        "run a command on one drained host at a time (rolling deploy)",
        "gossip.ops.deploy.roll:roll",
    ),
    Subcommand(
        "inventory",
        _DEPLOY,
        "print the members as an Ansible inventory",
        "gossip.ops.deploy.inventory:inventory",
    ),
    Subcommand(
        "notify", _DEPLOY, "send a test alert to every receiver (with --test)", "gossip.cli.node:run_notify"
    ),
    Subcommand("demo", _LEARN, "run a whole cluster in one process", "gossip.cli.demo:main"),
    Subcommand(
        "load", _LEARN, "load-test a running node", "gossip.lab.load.command:main", ends_on_hangup=True
    ),
    Subcommand(
        "sim",
        _LEARN,
        "simulate a cluster with faults and malicious members",
        "gossip.lab.sim.command:main",
        ends_on_hangup=True,
    ),
    Subcommand(
        "replay",
        _LEARN,
        "replay logs or a simulation in a browser",
        "gossip.lab.replay.command:main",
        ends_on_hangup=True,
    ),
    Subcommand(
        "lesson",
        _LEARN,
        "show in a browser how gossip works and how a lie spreads",
        "gossip.lab.demo.lesson:main",
        ends_on_hangup=True,
    ),
)
SUBCOMMANDS: Final[Mapping[str, Subcommand]] = {command.name: command for command in _TABLE}
# The subcommands that the shell does not have.
CLI_SUBCOMMANDS: Final = tuple(
    command.name for command in _TABLE if command.entry_point and command.name not in READ_ONLY_COMMANDS
)


def group_subcommands() -> dict[str, list[Subcommand]]:
    """Return the subcommands of each group, in the order in which `--help` lists them."""
    groups: dict[str, list[Subcommand]] = {}
    for command in _TABLE:
        groups.setdefault(command.group, []).append(command)
    return groups
