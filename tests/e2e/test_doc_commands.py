"""The commands in README.md and docs/: the program accepts each, and prints what the page shows."""

import json
import re
import shlex
import textwrap
from collections.abc import Iterator
from contextlib import ExitStack, closing
from itertools import pairwise, takewhile
from pathlib import Path
from typing import Any

import pytest

import gossip.server.commands  # noqa: F401  registers the commands
from gossip.cli.main import _normalize_argv, main
from gossip.common.config.loader import ConfigSource
from gossip.common.usage.arguments import CommandLineParser
from gossip.common.usage.subcommands import SUBCOMMANDS
from gossip.server.commands import registry
from tests.support import launch
from tests.support.doc_sessions import Step, follow_in, needs, typed_steps, with_free_ports
from tests.support.processes import GOSSIPD, HOST, ROOT, Node, free_ports, starting
from tests.support.terminal.emulator import Terminal
from tests.support.terminal.user import ENTER, TerminalUser

MAKEFILE = (ROOT / "Makefile").read_text()
PAGES = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]
_SUBCOMMANDS = "|".join(name for name in (*SUBCOMMANDS, *registry.REGISTRY) if name.isalpha())
# Without a prompt or backquotes, only the next word tells a command from output such as "gossipd listens on".
_OF_PROGRAM = re.compile(
    r"(?:python \S*gossipd\.py\b|(?:`|    [$#] |bin/)gossipd(?= )"
    rf"|^ *gossipd(?= +(?:[-\d]|(?:{_SUBCOMMANDS})\b)))([^`\n]*)",
    re.MULTILINE,
)
_BARE_SCRIPT = re.compile(r"(?<!python )(?<!python3 )(?<![\w/.-])gossipd\.py [-\w]")
_OF_SHELL = re.compile(r"^    [\w.:-]+> (.*)", re.MULTILINE)
_OF_MAKE = re.compile(r"(?:^    |`)make ([^`\n]*)", re.MULTILINE)


def words_of(command: str) -> list[str]:
    """Return the words up to a comment, a pipe or the like."""
    lexer = shlex.shlex(command, posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    return list(takewhile(lambda word: not set(word) <= set("|&;<>"), lexer))


def shown_commands(page: Path) -> Iterator[list[str]]:
    """Return the arguments of each command for the program, those of its shell after `call`."""
    text = page.read_text("utf-8").replace("\\\n", " ")
    yield from (words_of(command) for command in _OF_PROGRAM.findall(text))
    yield from (["call", *words_of(re.sub(r"^\+", "+ ", command))] for command in _OF_SHELL.findall(text))
    for target, *variables in map(words_of, _OF_MAKE.findall(text)):
        assert re.search(rf"^{target}:", MAKEFILE, re.MULTILINE), f"{page.name}: make {target}"
        if target == "run":
            yield ["demo", *(word for each in variables for word in each.removeprefix("ARGS=").split())]


def _is_mention(words: list[str]) -> bool:
    """Return whether these words only name an existing command, or give its syntax with placeholders."""
    if "COMMAND" in words[:2] or any(word.startswith("[") for word in words):
        return True
    names = {*SUBCOMMANDS, *registry.REGISTRY, "--version", "--help"}
    return words[:-1] in ([], ["call"]) and bool(names.intersection(words[-1:]))


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_no_command_begins_with_the_bare_script(page: Path) -> None:
    """`gossipd.py` is not on the path, so such a command fails when pasted."""
    lines = page.read_text("utf-8").splitlines()
    assert [line for line in lines if _BARE_SCRIPT.search(line)] == []


@pytest.mark.parametrize(
    ("text", "commands"),
    [
        ("Run `gossipd members --gone` now.", [["members", "--gone"]]),
        ("    $ gossipd mebmers | less\n", [["mebmers"]]),
        ("    gossipd --no-shell  # as a service\n", [["--no-shell"]]),
        ("    python gossipd.py secret > file\n", [["secret"]]),
        ("    gossipd listens on 127.0.0.1:5001\ngossipd is a daemon.\n", []),
    ],
)
def test_commands_are_told_from_output_and_prose(
    tmp_path: Path, text: str, commands: list[list[str]]
) -> None:
    (tmp_path / "page.md").write_text(text)
    assert list(shown_commands(tmp_path / "page.md")) == commands


class Parsed(Exception):
    """The arguments have no mistake."""


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_every_command_is_accepted(page: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def parse(parser: CommandLineParser, argv: Any) -> None:
        parse_args(parser, argv)
        raise Parsed

    parse_args = CommandLineParser.parse_args
    monkeypatch.setattr(CommandLineParser, "parse_args", parse)
    for words in shown_commands(page):
        if _is_mention(words):
            continue
        words = [*_normalize_argv(words)]
        if words[:1] == ["call"]:
            command, *rest = words[1:]
            if rest[-2:-1] == ["--socket"]:
                del rest[-2:]
            registry.parse_arguments(registry.find_command(command), rest)
            continue
        with pytest.raises(Parsed):
            main(words)
        given = [after for word, after in pairwise(words) if word == "--set"]
        ConfigSource(None, given, {})


def part(page: str, heading: str) -> str:
    """Return what a page says between a heading and the next."""
    text = (ROOT / page).read_text("utf-8")
    assert f"# {heading}\n" in text, f"{page} has no section {heading}"
    return re.split(r"^#+ ", text.partition(f"# {heading}\n")[2], maxsplit=1, flags=re.MULTILINE)[0]


def type_as_shown(user: TerminalUser, typed: str, shown: str) -> None:
    """Type a command once, answer its question as the page does, and wait for the lines of the page."""
    user.clear()
    user.screen.type(typed + ENTER)
    for line in shown.splitlines():
        question, mark, answer = line.strip().partition(" [y/N] ")
        if mark:
            user.screen.wait_line(re.escape(question + mark.rstrip()))
            user.screen.type(answer + ENTER)
        else:  # a blacklist's times and retries vary
            words = (r"\S+" if re.fullmatch(r"\d+s|0", word) else re.escape(word) for word in line.split())
            user.screen.wait_line(" +".join(words))
    user.screen.wait(lambda: user.screen.prompt() == "")


def test_the_liar_of_the_readme(tmp_path: Path) -> None:
    text = with_free_ports(part("README.md", "Gossip with a liar"))
    steps = re.findall(r"^    (\S+)> (.*)\n((?:    (?!\S+> ).*\n)+)", text, re.MULTILINE)
    with ExitStack() as stack:
        users = {}
        for ip, port, state in re.findall(r"^    python gossipd\.py (\S+) (\d+) (\d)$", text, re.MULTILINE):
            log = tmp_path / f"{port}.log"
            command = [*GOSSIPD, ip, port, state, "--log-file", str(log)]
            screen = stack.enter_context(closing(Terminal(tmp_path / port, command)))
            screen.wait(lambda screen=screen: screen.prompt() == "")
            users[f"{ip}:{port}"] = TerminalUser(screen, f"{ip}:{port}", log)
        honest, liar = users.values()
        assert [typed for _, typed, _ in steps] == [f"+{honest.own}", "7", "?", "Y", "blacklist"]
        for address, typed, shown in steps:
            if typed == "7":
                honest.wait_for_event("member_added", member=liar.own)
            elif typed == "?":
                honest.wait_for_event("state_changed", member=liar.own, state=7)
            elif typed == "blacklist":
                honest.wait_for_event("member_blacklisted", member=liar.own, reason="misbehaving")
            type_as_shown(users[address], typed, shown)
        assert [event["strikes"] for event in honest.events("strike_given")][:3] == [1, 2, 3]


def test_the_config_file_of_the_readme(tmp_path: Path) -> None:
    text = part("README.md", "Run a node from a config file")
    (tmp_path / "lb.toml").write_text(text.partition("```toml")[2].partition("```")[0])
    (start,) = re.findall(r"^    (python .*)", text, re.MULTILINE)
    started = f"    $ {start} --listen 127.0.0.1:5001 &\n"
    follow_in(tmp_path, typed_steps(f"{started}    lb-1> members\n    ...\n    lb-1 ... role=lb\n"))


@needs("socat")
def test_log_shipping_in_the_readme(tmp_path: Path) -> None:
    """When a connection ends, socat resets the terminal if it writes there, which stops a background job."""
    collector, node = typed_steps(part("README.md", "Ship JSON logs"))
    steps = [collector]
    for state in (7, 8):
        change = f"until gossipd state {state}; do sleep 0.2; done &"  # once the control socket is open
        shipped = f'..."event":"own_state_set"..."state":{state}...'
        stop = Step("kill %python; wait %python", ['..."event":"node_stopped"...', "..."])
        steps += [node, Step(change, [shipped, "..."]), stop]
    follow_in(tmp_path, steps)


def test_the_cluster_of_the_readme(tmp_path: Path) -> None:
    text = part("README.md", "Inspect a cluster in the shell").partition("```")[0]
    starts = re.findall(r"^    (python .*)", text, re.MULTILINE)
    (table,) = re.findall(r"(?:^    (?!python ).*\n)+", text, re.MULTILINE)
    started = "".join(f"    $ {start} &\n" for start in starts)
    met = "    web-1> status\n    ... 3 members ...\n    ...\n"
    killed = f"    $ kill -9 %3\n    web-1> members\n{table}"
    follow_in(tmp_path, typed_steps(started + met + killed))


@needs("dig")
def test_health_checks_with_dns(tmp_path: Path) -> None:
    text = part("docs/HEALTH.md", "Effects of a failing check")
    joined = "    web-1> status\n    ... 2 members ...\n    ...\n"
    follow_in(tmp_path, typed_steps(text.replace("    $ dig", f"{joined}    $ dig")))


def test_the_members_in_the_shell(tmp_path: Path) -> None:
    before = """\
    $ gossipd --listen 127.0.0.1:5001 --name lb-01 --tag role=lb &
    $ gossipd --listen 127.0.0.1:5002 --name web-02 --tag role=web --tag http=8002 --join :5001 &
    $ gossipd --listen 127.0.0.1:5003 --name web-03 --tag role=web --tag http=8003 --join :5001 &
    $ gossipd --listen 127.0.0.1:5005 --name db-05 --tag role=db --join :5001 &
    lb-01> status
    ... 4 members ...
    ...
    $ kill -9 %3; kill %4
"""
    steps = typed_steps(before.replace("join :", "join 127.0.0.1:") + part("docs/SHELL.md", "The shell"))
    follow_in(tmp_path, [step for step in steps if not step.commands.endswith("attach")])


def test_a_node_that_reads_a_pipe(tmp_path: Path) -> None:
    *_, piped = typed_steps(part("docs/SHELL.md", "Coming from Pygossip"))
    follow_in(tmp_path, [piped])


def test_the_liar_in_the_shell(tmp_path: Path) -> None:
    quick = "--set gossip.interval_s=0.3 --change-every-s 0"
    start = f"    $ gossipd demo --liars 1 --listen 127.0.0.1:5001 {quick} &\n"
    steps = typed_steps(start + part("docs/internals/TEACHING.md", "A liar, step by step"))
    follow_in(tmp_path, [step for step in steps if " explain " not in step.commands])  # each story is another


def test_a_lie_as_pygossips_nodes_believe_it(tmp_path: Path) -> None:
    text = part("docs/internals/TEACHING.md", "A lie among real nodes")
    believing, lying = (f"{command}\n".encode() for command in _OF_SHELL.findall(text))
    ports = free_ports(3)
    with starting(tmp_path) as start:
        nodes = [start(Node, port, "--join", f"{HOST}:{ports[0]}") for port in ports]
        for node, command in zip(nodes, (believing, believing, lying), strict=True):
            node.wait_event("member_added", count=2)
            node.type(command)
        first, second, liar = nodes
        first.wait_event("state_changed", member=second.address, source=liar.address)
        assert not second.events("own_state_set")


@needs("dig")
def test_service_discovery(tmp_path: Path) -> None:
    text = (ROOT / "docs" / "DISCOVERY.md").read_text("utf-8")
    follow_in(tmp_path, [step for step in typed_steps(text) if "/etc/" not in step.commands])


def test_the_translated_consul_service_follows_its_check(tmp_path: Path) -> None:
    text = part("docs/MIGRATING.md", "Translating a service definition")
    settings = "".join(re.findall(r"^```toml\n(.*?)^```$", text, re.MULTILINE | re.DOTALL))
    node, shop = free_ports(2)
    (tmp_path / "shop.toml").write_text(settings.replace("8080", str(shop)))
    (tmp_path / "node.toml").touch()
    (tmp_path / "health").touch()
    steps = [
        Step(f"python -m http.server -b {HOST} {shop} &>/dev/null &", []),
        Step(f"gossipd --listen {HOST}:{node} --name web-1 --config node.toml &>/dev/null &", []),
        Step("gossipd members", ["..."]),
        Step("cp shop.toml node.toml && gossipd reload", ["..."]),
        Step("gossipd services", ["...", f" web-1 {HOST}:{shop} listed healthy"]),
        Step("rm health", []),
        Step("gossipd services | cat", ["...", f" web-1 {HOST}:{shop} left out ... HTTP 404"]),
    ]
    follow_in(tmp_path, steps)


@needs("curl")
def test_health_and_readiness(tmp_path: Path) -> None:
    text = part("docs/METRICS.md", "Metrics and health") + part("docs/METRICS.md", "Targets")
    text += part("docs/OPERATING.md", "Upgrades")
    follow_in(tmp_path, typed_steps(text))


@needs("openssl")
def test_certificates(tmp_path: Path) -> None:
    text = part("docs/SECURITY.md", "A CA and certificates")
    (settings,) = re.findall(r"^    \[tls\]\n(?:    .*\n)+", text, re.MULTILINE)
    (tmp_path / "n1.toml").write_text(textwrap.dedent(settings))
    start = "    $ gossipd --listen 127.0.0.1:5001 --config n1.toml &\n"
    follow_in(tmp_path, typed_steps(text.replace(settings, start)))


def test_a_simulation_prints_the_same_everywhere() -> None:
    text = part("docs/internals/SIMULATION.md", "Running a simulation")
    command, shown = re.findall(
        r"^    \$ (?:python )?gossipd\S* (.*)\n((?:    .*\n|\n)+)", text, re.MULTILINE
    )[0]
    done = launch.run([*GOSSIPD, *command.split()])
    assert done.stdout == f"{textwrap.dedent(shown).strip()}\n"


def test_the_riddle_has_this_answer(tmp_path: Path) -> None:
    text = part("docs/internals/TEACHING.md", "Find the liar (8 minutes)")
    (command,) = re.findall(r"^    gossipd (sim .*)", text, re.MULTILINE)
    (answer,) = re.findall(r"\*\*Answer\.\*\* ([\d.]+)\. ", text)
    assert launch.run([*GOSSIPD, *command.split()], cwd=tmp_path).returncode == 0
    lines = [json.loads(line) for line in (tmp_path / "all.json").read_text().splitlines()]
    said: dict[str, set[int]] = {line["node"]: {0} for line in lines}
    red = set()
    for line in lines:
        if line["event"] == "own_state_set":
            said[line["node"]].add(line["state"])
        elif line["event"] == "state_changed" and line["state"] not in said[line["member"]]:
            red.add(line["member"])
    assert said.keys() - red == {f"{answer}:5001"}
    assert [line["node"] for line in lines if line["event"] == "adversary_set"] == [f"{answer}:5001"]


def test_one_liar_is_enough() -> None:
    text = part("docs/internals/TEACHING.md", "How many liars does it take? (6 minutes)")
    (command,) = re.findall(r"^    gossipd (sim .*)", text, re.MULTILINE)
    words = [*GOSSIPD, *command.split()]
    lied = launch.run(words).stdout
    assert 85 < float(re.findall(r"poisoned +([\d.]+)%", lied)[0]) < 95
    asked = launch.run(words[:-2]).stdout
    assert "no honest node believed a false entry" in asked
