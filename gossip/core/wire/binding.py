"""The binding: the name and tags that a certificate fixes for its holder (PROTOCOL.md, section 7).

A certificate carries its binding as URI names in `subjectAltName`, as SPIFFE does for identities:

    gossipd://name/web-7      the record's name is web-7
    gossipd://tag/role=web    the record has the tag role=web
    gossipd://tag/pool=       the record has no tag pool

All other tags stay free. `membership/bindings.py` explains how nodes enforce a binding.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from hashlib import blake2b
from typing import Final
from urllib.parse import quote, unquote

from msgspec import Struct

from gossip.core.text import normalize_text, printable
from gossip.core.wire.record import MAX_NAME_CHARS, check_tags_size, merge_tags

_SCHEME: Final = "gossipd:"
_URI: Final = r"(?i)gossipd://(?:name/([^?#]+)|tag/([^=?#]+)=([^?#]*))"
_NOT_IN_IDENTIFIERS: Final = r"[^A-Za-z0-9]"
_QUOTED_MAX: Final = 80


class Binding(Struct, frozen=True, omit_defaults=True):
    """A certified `name`, or "" if the name is free, and certified `tags`. The value "" forbids a tag.

    A binding is false if it binds nothing. The field names are released, in snapshots and `members --json`.
    """

    name: str = ""
    tags: Mapping[str, str] = {}

    def __bool__(self) -> bool:
        return bool(self.name or self.tags)

    def __hash__(self) -> int:
        return hash((self.name, frozenset(self.tags.items())))

    def __str__(self) -> str:
        name = [f"the name {self.name}"] if self.name else []
        return ", ".join([*name, *(_describe_tag(*tag) for tag in self.sorted_tags)])

    @property
    def sorted_tags(self) -> list[tuple[str, str]]:
        """The tags in the order in which users see them: by name, and the forbidden ones last."""
        return sorted(self.tags.items(), key=lambda tag: (not tag[1], tag[0]))

    @property
    def uris(self) -> list[str]:
        """The URI names that carry this binding."""
        name = [f"gossipd://name/{quote(self.name, safe='')}"] if self.name else []
        tags = (f"{quote(tag, safe='')}={quote(value, safe='')}" for tag, value in sorted(self.tags.items()))
        return [*name, *(f"gossipd://tag/{tag}" for tag in tags)]

    @property
    def digest(self) -> bytes:
        """A short hash in hexadecimal, by which nodes tell whether they have seen the same binding."""
        return blake2b(" ".join(self.uris).encode("ascii"), digest_size=8).hexdigest().encode("ascii")

    def permits(self, name: str, tags: Mapping[str, str]) -> bool:
        """Return whether a record may have exactly this name and these tags."""
        if self.name not in ("", name) or any(value and tag not in tags for tag, value in self.tags.items()):
            return False
        return next(self._find_conflicts(tags), None) is None

    def explain_conflict(
        self, name: str, tags: Mapping[str, str], role_tags: Iterable[tuple[str, str]] = ()
    ) -> str | None:
        """Return why a node with this binding cannot use this `name`, `tags` and `role_tags`, or None.

        They need not repeat the bound values, but must fit in a record together with them.
        """
        for tag, value in role_tags:
            if self.tags.get(tag):
                return f"a check sets the tag {printable(tag)}, which this node's certificate binds"
            tags = {**tags, tag: value}
        if self.name and name not in ("", self.name):
            return f"the name {printable(name)} contradicts this node's certificate, which binds {self.name}"
        for tag, bound in self._find_conflicts(tags):
            given = printable(f"{tag}={tags[tag]}", _QUOTED_MAX)
            certified = _describe_tag(bound, self.tags[bound])
            return f"the tag {given} contradicts this node's certificate, which binds {certified}"
        problem = check_tags_size(merge_tags(tags, self.tags), self.name or name)
        return problem and f"{problem}, including those that this node's certificate binds"

    def apply(self, tags: Mapping[str, str]) -> dict[str, str]:
        """Return `tags` with the bound values, and without any tag that contradicts them."""
        return merge_tags(tags, {**{tag: "" for tag, _ in self._find_conflicts(tags)}, **self.tags})

    def _find_conflicts(self, tags: Mapping[str, str]) -> Iterator[tuple[str, str]]:
        """Yield each of `tags` that contradicts a bound tag, with the name of that tag."""
        spellings = {spelling: bound for bound in self.tags for spelling in _list_spellings(bound)}
        for tag, value in tags.items() if self.tags else ():
            if tag not in self.tags:
                yield from ((tag, spellings[each]) for each in _list_spellings(tag) if each in spellings)
            elif value != self.tags[tag]:
                yield tag, tag


UNBOUND: Final = Binding()


def _describe_tag(name: str, value: str) -> str:
    return f"{name}={value}" if value else f"the absence of {name}"


def _list_spellings(tag: str) -> tuple[str, str]:
    """Return a tag's name as Prometheus labels and as environment variables spell it, ignoring case as DNS.

    Tags with a common spelling pass for each other, so `Role=db` must not get around a bound `role`.
    """
    return re.sub(_NOT_IN_IDENTIFIERS, "_", tag).upper(), re.sub(_NOT_IN_IDENTIFIERS, "_", tag.upper())


def parse_binding(uris: Iterable[str]) -> Binding:
    """Return the binding in a certificate's URI names. Those of other schemes are ignored.

    Raise ValueError for a `gossipd:` URI that no record can satisfy: a typo must not leave a value free.
    """
    values: dict[str | None, str] = {}  # by tag; None stands for the name
    for uri in (each for each in uris if each.lower().startswith(_SCHEME)):
        quoted = printable(uri, _QUOTED_MAX)
        found = re.fullmatch(_URI, uri)
        if found is None:
            raise ValueError(f"{quoted}: expected gossipd://name/NAME or gossipd://tag/KEY=VALUE")
        name, tag, value = (printable(normalize_text(unquote(each or ""))) for each in found.groups())
        if not (name or tag) or len(name) > MAX_NAME_CHARS or tag.startswith("gossipd."):
            raise ValueError(f"{quoted}: no member can have this {'name' if found[1] else 'tag'}")
        if values.setdefault(tag or None, name or value) != (name or value):
            raise ValueError(f"{quoted}: expected only one value for {tag or 'the name'}")
    return Binding(values.get(None, ""), {tag: value for tag, value in values.items() if tag})
