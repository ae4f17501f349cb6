"""`gossipd settings`, `events` and `files`: print reference material. None of them needs a running node."""

from collections.abc import Iterable, Sequence

from gossip.cli.interrupts import defer_interrupt
from gossip.common.usage.arguments import CommandLineParser
from gossip.common.util import program
from gossip.common.util.terminal import print_lines
from gossip.core.text import printable


def print_settings(argv: Sequence[str]) -> int:
    """Run `settings`, and return the exit status."""
    about = "Print the settings with their descriptions and defaults, in the format of a settings file."
    return _run_print_command("settings", about, "a section or a setting, such as log or log.file", argv)


def print_events(argv: Sequence[str]) -> int:
    """Run `events`, and return the exit status."""
    about = "Describe the events that a node logs."
    return _run_print_command("events", about, "an event, a module, or a word such as death or alert", argv)


def print_files(argv: Sequence[str]) -> int:
    """Run `files`, and return the exit status."""
    about = "Print a file that is bundled with gossipd. Without a name, list the files."
    return _run_print_command("files", about, "a file such as nginx.j2, gossipd.service or SECURITY.md", argv)


def _run_print_command(command: str, description: str, name_help: str, argv: Sequence[str]) -> int:
    """Run `settings`, `events` or `files`: print the item named in `argv`, or all items.

    `description` and `name_help` are texts for `--help`. Exits with status 2 if the name is unknown.
    """
    parser = CommandLineParser(prog=f"gossipd.py {command}", description=description)
    parser.add_argument("name", nargs="?", metavar="NAME", help=name_help)
    name = parser.parse_args(argv).name
    try:
        print_lines(_reference_lines(command, name))
    except ValueError as error:
        parser.exit(2, f"gossipd: {printable(str(error))}\n")
    return 0


def _reference_lines(command: str, name: str | None) -> Iterable[str]:
    """Return the output of `settings`, `events` or `files` for `name`; raise ValueError if it is unknown."""
    if command == "files":
        return (
            program.list_bundled_files() if name is None else [program.read_bundled_file(name).rstrip("\n")]
        )
    if command == "events":
        with defer_interrupt():
            from gossip.cli import event_help

        return event_help.list_events() if name is None else event_help.explain_events(name)
    with defer_interrupt():
        from gossip.common.config import reference

    text = reference.read_reference() if name is None else reference.find_excerpt(name)
    return [program.adapt_references(text).rstrip("\n")]
