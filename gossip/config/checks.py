"""TODO: split from gossip/config/urls.py."""

from __future__ import annotations

from typing import Final, Literal

from msgspec import Struct

from gossip.config.urls import read_program, read_url

# The checks in [checks].

_CHECK_EXPECTED: Final = "expected http://HOST/PATH, https://HOST/PATH, tcp://HOST:PORT or exec:PROGRAM"


class Check(Struct, frozen=True):
    """A service of this machine. `target` is a URL, HOST:PORT, or nothing for a program."""

    kind: Literal["http", "https", "tcp", "exec"]
    target: str = ""
    program: tuple[str, ...] = ()


def read_check(text: str) -> Check:
    kind, colon, rest = text.partition(":")
    match kind.lower() if colon else "":
        case "exec":
            return Check("exec", "", read_program(rest, _CHECK_EXPECTED))
        case "http" | "https" | "tcp" as known:
            url = read_url(text, (known,), _CHECK_EXPECTED)._replace(fragment="")
            if known != "tcp":
                return Check(known, url.geturl())
            if url.port and not url.path.strip("/"):
                return Check("tcp", url.netloc.rpartition("@")[2])
    raise ValueError(_CHECK_EXPECTED)
