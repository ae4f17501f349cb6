"""The running node: the daemon that drives the core, its services, reloading, snapshots and the process.

This module also holds the lazy import stubs. Only `gossipd.py` installs them, so programs that use the
library are not affected.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.util import find_spec
from types import ModuleType
from typing import Any


def install_lazy_imports() -> None:
    """Defer modules that dependencies import but a node rarely uses. Saves 10 MiB and 50 ms of CPU at
    start-up.
    """
    # Together 1.4 MiB.
    for name in ("difflib", "json", "msgspec.inspect", "pickle", "pprint", "shutil", "tokenize"):
        sys.modules.setdefault(name, _LazyModule(name))
    for name in ("nacl.bindings", "structlog"):  # a node needs one or two of their modules: 8 MiB, 45 ms
        if name not in sys.modules and (found := find_spec(name)):
            sys.modules[name] = _LazyModule(name, found.submodule_search_locations)
    not_there: Any = None
    if "typing_extensions" not in sys.modules:
        sys.modules["typing_extensions"] = not_there
        import_module("msgspec")  # takes `typing` instead: 1 MiB, 15 ms
        del sys.modules["typing_extensions"]


class _LazyModule(ModuleType):
    """Stands for a module that is imported when something in it is used.

    With the `path` of a package, its modules can be imported before.
    """

    def __init__(self, name: str, path: list[str] | None = None) -> None:
        super().__init__(name)
        if path is not None:
            self.__path__ = path

    def __getattr__(self, name: str) -> object:
        if sys.modules.get(self.__name__) is self:
            del sys.modules[self.__name__]
        return getattr(import_module(self.__name__), name)
