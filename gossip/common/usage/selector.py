"""The words with which a user selects hosts, such as `web-* role!=db`. docs/SHELL.md has the rules.

`parse_selector` turns the words into a `Selector`, and `Selector.select` applies it to any kind of row. The
web UI repeats the rules in `selector.js`; both are tested with `tests/support/selections.py`. Service
discovery has only exact tags, and a rule of its own: see `gossip.core.views.selection`.

Every command calls `Selector.prepare_for_acting` first, also those that only list, so that a list is an exact
preview. `gossip.server.commands.selection` has the further words that only lists understand.
"""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from fnmatch import translate
from functools import cache, partial
from operator import eq
from typing import Final, NamedTuple, Protocol

from gossip.common.util.slices import in_slices
from gossip.common.util.typos import find_tag_typo
from gossip.core.text import escape_for_chat, normalize_text, printable, split_key_value


class Host(Protocol):
    """What a selector needs to know about a member or tombstone. `address` is `ip:port`."""

    @property
    def name(self) -> str | None: ...
    @property
    def address(self) -> str: ...
    @property
    def tags(self) -> Mapping[str, str]: ...


_NUMBER: Final = re.compile("[0-9]+")


class SelectorError(Exception):
    """A word cannot be part of a selection. The message is safe to print, and says what to type."""


class TagTerm(NamedTuple):
    """The meaning of one `word`: `KEY=VALUE`, `KEY==VALUE` or `KEY!=VALUE`. The value "" means absent."""

    word: str
    key: str
    value: str
    is_negated: bool = False
    is_pattern: bool = False

    @property
    def is_exact(self) -> bool:
        """Whether the term accepts just one value."""
        return not (self.is_negated or self.is_pattern)

    def select[HostT: Host](self, hosts: Iterable[HostT]) -> list[HostT]:
        """Return the hosts that satisfy this term, in the given order."""
        matches = compile_pattern(self.value) if self.is_pattern else partial(eq, self.value)

        @cache  # a cluster has few distinct values
        def is_wanted(value: str | None) -> bool:
            has_value = not self.value if value is None else bool(matches(value))
            return has_value != self.is_negated

        return [host for host in in_slices(hosts) if is_wanted(host.tags.get(self.key))]

    def read_literally(self) -> TagTerm:
        """Return the word as a plain tag, in which only the first `=` is special."""
        key, _, value = map(normalize_text, self.word.partition("="))
        return TagTerm(self.word, key, value)

    def is_literal_in(self, hosts: Iterable[Host]) -> bool:
        """Return whether a host has a tag that is spelt like the word. For `KEY=`, any value counts."""
        literal = self.read_literally()
        return bool(literal._replace(is_negated=not literal.value).select(hosts))


class Selector(NamedTuple):
    """A selection: `names` has the names, addresses and their patterns. An empty one selects all hosts."""

    names: tuple[str, ...] = ()
    tags: tuple[TagTerm, ...] = ()

    def select[HostT: Host](self, hosts: Sequence[HostT], *, allow_parts: bool = False) -> list[HostT]:
        """Return the selected hosts, in the given order. Only commands that list may `allow_parts`."""
        if self.names:
            hosts = _unite_subsets(
                hosts, [select_named(hosts, name, allow_parts=allow_parts) for name in self.names]
            )
        for alternatives in self.group_tags():
            hosts = _unite_subsets(hosts, [term.select(hosts) for term in alternatives])
        return list(hosts)

    def group_tags(self) -> list[list[TagTerm]]:
        """Return groups of alternative terms. A host must satisfy one term of each group."""
        by_key: dict[str, dict[str, TagTerm]] = {}
        for term in self.tags:
            if not term.is_negated:
                by_key.setdefault(term.key, {})[term.value] = term
        exclusions = [[term] for term in self.tags if term.is_negated]
        return [*(list(by_value.values()) for by_value in by_key.values()), *exclusions]

    def prepare_for_acting(self, hosts: Sequence[Host]) -> Selector:
        """Return the selector that a command which acts on hosts must apply. Raise SelectorError.

        A word is literal if one of `hosts` has exactly that tag. A script that deploys to
        `domain=*.example.org` since before there were wildcards must not begin to reach
        `domain=shop.example.org`. Pass former members too, or that would happen while its host is down.
        """
        tags = (term.read_literally() if term.is_literal_in(hosts) else term for term in self.tags)
        selector = self._replace(tags=tuple(tags))
        for term in selector.tags:
            # A slip such as `role!=db,zone=a`, or Serf's `role!=db|lb`, would select every host.
            if not term.is_negated or len(term.select(hosts)) < len(hosts):
                continue
            if "," in term.value or "|" in term.value or find_tag_typo(f"{term.key}={term.value}"):
                raise SelectorError(
                    f"{printable(term.word, 160)} excludes no member; write each condition as a word of its "
                    "own, without commas, | or inner quotes, as in role!=db role!=lb zone=a"
                )
        return selector

    def require_whole_names(self, hosts: Sequence[Host]) -> None:
        """Raise SelectorError for a word that only a list understands: a part of a name, or a health word.

        `members web-1 web-2 healthy` omits an unhealthy web-2. If `roll` ignored the last word, it would
        update a host that the preview did not show.
        """
        for word in self.names:
            is_part = select_containing(hosts, word) and not select_named(hosts, word)
            if is_part or not is_about_hosts(hosts, word):
                raise SelectorError(
                    f"no member is named {printable(word, 160)}; give whole names, patterns such as 'web-*', "
                    "or tags. Parts of names and health words select only in `members`"
                )

    def describe_idle_words(self, hosts: Sequence[Host], *, allow_parts: bool = False) -> str:
        """Return a note about the words that match or exclude none of `hosts`, or "" if there are none."""
        unmatched = [name for name in self.names if not select_named(hosts, name, allow_parts=allow_parts)]
        notes = []
        for term in self.tags:
            count = len(term.select(hosts))
            if not count:
                unmatched.append(term.word)
            elif term.is_negated and count == len(hosts):
                notes.append(f"{term.word} excludes no member")
        if unmatched:
            notes.append(f"no member matches {' or '.join(unmatched)}")
        return printable("; ".join(notes))


def parse_selector(words: Iterable[str] = (), tags: Iterable[str] = ()) -> Selector:
    """Parse a command's `words`, and the values of its `--tag` options. Raise SelectorError."""
    words = [*map(normalize_text, words)]
    tags = [*tags, *(word for word in words if "=" in word)]
    return Selector(tuple(word for word in words if "=" not in word), tuple(map(parse_tag_term, tags)))


def parse_tag_term(word: str) -> TagTerm:
    """Parse one word about a tag. Raise SelectorError if it lacks the key or the `=`."""
    pair = split_key_value(word)
    if pair is None or pair == ("!", ""):
        raise SelectorError(
            "expected KEY=VALUE or KEY!=VALUE, such as role=web, or KEY= for members without that tag; "
            f"got {printable(word, 60)}"
        )
    key, value = pair
    is_negated = key.endswith("!") and key != "!"
    if is_negated:
        key = normalize_text(key.removesuffix("!"))
    else:
        value = normalize_text(value.removeprefix("="))
    return TagTerm(word, key, value, is_negated, has_wildcard(value))


def select_named[HostT: Host](hosts: Sequence[HostT], word: str, *, allow_parts: bool = False) -> list[HostT]:
    """Return the hosts whose name, address or IP matches `word`, or else those with that port.

    If there are none and `allow_parts` is set, return those whose name or address contains the word.
    """
    matches = compile_name_pattern(word)
    may_be_address = not word.strip("0123456789abcdef.:[]*?")
    found = [
        host
        for host in in_slices(hosts)
        if (host.name and matches(host.name))
        or (may_be_address and (matches(host.address) or matches(read_ip(host))))
    ]
    if not found and word.isdigit():
        found = [host for host in in_slices(hosts) if host.address.endswith(f":{word}")]
    return select_containing(hosts, word) if allow_parts and not found else found


def is_about_hosts(hosts: Sequence[Host], word: str) -> bool:
    """Return whether a word is a pattern, names a host, or would but for its numbers, as `web-9` may."""
    if has_wildcard(word) or select_named(hosts, word):
        return True
    if not _NUMBER.search(word):
        return False
    shape = _NUMBER.sub("0", word)
    known = (text for host in in_slices(hosts) for text in (host.name, host.address, read_ip(host)))
    return any(text and _NUMBER.sub("0", text) == shape for text in known)


def select_containing[HostT: Host](hosts: Sequence[HostT], part: str) -> list[HostT]:
    """Return the hosts with `part` in their name or address. A bare number is no part of an address."""
    is_ip = "." in part or ":" in part
    return [
        host for host in in_slices(hosts) if part in (host.name or "") or (is_ip and part in host.address)
    ]


def read_ip(host: Host) -> str:
    """Return a host's IP, without brackets. This is several times faster than `Address.parse`."""
    return host.address.rpartition(":")[0].strip("[]")


def has_wildcard(word: str) -> bool:
    """Return whether a word is a pattern."""
    return "*" in word or "?" in word


def compile_pattern(pattern: str) -> Callable[[str], object]:
    """Return a test for a case-sensitive glob. A bracket is literal, as in an IPv6 address."""
    if not has_wildcard(pattern):
        return partial(eq, pattern)
    return re.compile(translate(pattern.replace("[", "[[]"))).match


def is_spelling_of(name: str, word: str) -> bool:
    """Return whether `word` is `name`, or is how an alert prints it: shortened, or with look-alikes."""
    return word == name or (not word.isascii() and word == escape_for_chat(name))


def compile_name_pattern(word: str) -> Callable[[str], object]:
    """Like `compile_pattern`, but the test also accepts a name that an alert prints as `word`."""
    if word.isascii() or has_wildcard(word):
        return compile_pattern(word)
    return partial(is_spelling_of, word=word)


def _unite_subsets[HostT: Host](
    hosts: Sequence[HostT], subsets: Sequence[Sequence[HostT]]
) -> Sequence[HostT]:
    """Return the `hosts` that are in any subset. Rows cannot be hashed, and two may share an address."""
    if len(subsets) == 1:
        return subsets[0]
    wanted = {id(host) for subset in subsets for host in subset}
    return [host for host in hosts if id(host) in wanted]
