"""Helpers for spool tests: numbered lines of a fixed length, and reading them back."""

from gossip.server.log.ship.spool import Spool, SpoolPosition

MIB = 1_048_576
LINE = b"%062d\n"
BEGIN = SpoolPosition(0, 0)


def never() -> bool:
    return False


def numbered_lines(start: int, stop: int) -> list[bytes]:
    return [LINE % number for number in range(start, stop)]


def read_all(spool: Spool, at: SpoolPosition = BEGIN) -> list[int]:
    """Read to the end, a little at a time."""
    found: list[int] = []
    while True:
        begins, some = spool.read(at, 7, 1000)
        if not some:
            return found
        found += map(int, some)
        at = begins.after(some)
