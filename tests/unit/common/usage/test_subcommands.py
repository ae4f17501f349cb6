"""The table of subcommands."""

import ast

from gossip.common.usage.subcommands import SUBCOMMANDS
from gossip.common.util.program import ROOT


def test_every_subcommand_has_its_function() -> None:
    """The table names the functions in strings, which neither ruff nor mypy checks."""
    for command in SUBCOMMANDS.values():
        if command.entry_point:
            module, _, function = command.entry_point.partition(":")
            body = ast.parse((ROOT / f"{module.replace('.', '/')}.py").read_bytes()).body
            assert function in [node.name for node in body if isinstance(node, ast.FunctionDef)], command.name
