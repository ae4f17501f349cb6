"""A node's word: one signed line with everything that the node says about itself.

    #word 10.0.0.7:5001 1795400821123 8 here web-1 role=db&zone=eu KEY SIGNATURE

The signature covers the cluster's name and every byte before it, so relays can change nothing. Later versions
may put more fields before KEY: this one skips them, and passes the line on whole.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping
from functools import lru_cache
from hashlib import blake2b
from itertools import chain
from typing import Final, NamedTuple
from urllib.parse import quote, unquote

from gossip.core.redaction import only_hosts
from gossip.core.text import clean, printable
from gossip.core.wire import health_tags as ills
from gossip.core.wire.address import Address, parse_cached
from gossip.core.wire.entry import Entry
from gossip.core.wire.health_tags import Ill
from gossip.core.wire.signing import KEY, SIGNATURE, Signatures, decoded, encoded, is_signed, signed

WORD = b"#word "
WORD_BYTES = 1024
TAGS_BYTES = 512
NAME_MAX = 64  # characters
_NAME_BYTES = 64  # in its field; a tag has the rest
_TEXT = rb"[\x21-\x7e]"
MORE = rb"(?: " + _TEXT + rb"+)*"  # fields of later versions
_LINE = re.compile(
    rb"#word (" + _TEXT + rb"{3,47}) ([1-9][0-9]{0,14}) ([0-9]) (here|leaving) (" + _TEXT + rb"{1,64}) "
    rb"(" + _TEXT + rb"{1,512})" + MORE + rb" (" + KEY + rb") (" + SIGNATURE + rb")"
)
_NOTHING = "-"
_SINCE = "gossipd.since"  # the tag that says when the process started, in Unix seconds
NOTIFIES: Final = "gossipd.notify"  # the tag with the marks of the recipients of its messages
BETWEEN: Final = ","
_MARK_BYTES = 3
_CALLS: Final = "gossipd.calls"  # the tag with the kinds of calls that a node takes beside the usual ones
_CALLS_TAG = re.compile(rb"[ &]gossipd\.calls=([^ &]*)")
_SEALED: Final = "sealed"  # see gossip/net/tls/sealed.py
_REST = "gossipd.name"  # the tag with the rest of a long name, in base64: three bytes take four, not nine
_BASE64 = re.compile(r"(?:[\w-]{4})*(?:[\w-]{2,3})?", re.ASCII)
_SECONDS = re.compile(r"[0-9]{1,12}", re.ASCII)
# What a name or a tag may show as it is; everything else is percent-encoded.
_PLAIN = "!$'()*+,/:;<>?@[]^`{|}~"


class Word(NamedTuple):
    """What a node says about itself."""

    address: Address
    time_ms: int  # since 1970, by the node's own clock
    state: int
    is_leaving: bool
    name: str
    tags: Mapping[str, str]
    key: bytes
    line: bytes  # signed and without its newline, as it is passed on
    since: int | None = None  # when the node's process started, in Unix seconds, if it says so
    ill: Ill | None = None  # None while all is well
    notifies: str = ""  # where it can send messages to people
    # Snapshots have these fields, and released versions take one with more for damaged.

    @property
    def takes_sealed(self) -> bool:
        """Whether it can be called without a handshake, with the cluster's secret."""
        calls = _CALLS_TAG.search(self.line)
        return calls is not None and _SEALED in unquote(calls[1].decode("ascii")).split(",")

    def beats(self, other: Word) -> bool:
        """Tell whether this word replaces another of the same key: the newer does, then the greater line."""
        return (self.time_ms, self.line) > (other.time_ms, other.line)

    @property
    def entry(self) -> Entry:
        """The word as the classic table shows it: whole seconds, and nothing but the state."""
        return Entry(self.address, self.time_ms // 1000, self.state)

    def is_signed(self, cluster: str, signatures: Signatures) -> bool:
        return is_signed(self.line, self.key, cluster, signatures)


def say(
    address: Address,
    time_ms: int,
    state: int,
    name: str,
    tags: Mapping[str, str],
    cluster: str,
    secret: bytes,
    signatures: Signatures,
    *,
    is_leaving: bool = False,
    since: int | None = None,
    ill: Ill | None = None,
    notifies: str = "",
    takes_sealed: bool = False,
) -> Word:
    """Make and sign a node's word.

    If the tags take up all room, it leaves out why the machine is `ill`, then `notifies`, `takes_sealed` and
    `since`, and at last that it is ill.
    """
    key = signatures.key_of(secret)
    begin, rest = _split(name)
    said_tags = {**tags, _REST: rest} if rest else tags
    own = {_SINCE: str(since or ""), _CALLS: _SEALED * takes_sealed, NOTIFIES: notifies}
    least = {} if ill is None else ills.least(ill)
    for tag, value in {**least, **own}.items():
        if value and not tags_problem({**said_tags, tag: value}):
            said_tags = {**said_tags, tag: value}
    if ill is not None:
        told = ills.written(ill, lambda more: not tags_problem({**said_tags, **more}))
        said_tags, ill = {**said_tags, **told}, ills.read(told)
    here, quoted = "leaving" if is_leaving else "here", _quoted(begin) or _NOTHING
    said = f"{address} {time_ms} {state} {here} {quoted} {tags_text(said_tags)} {encoded(key)}"
    line = signed(WORD + said.encode("ascii"), cluster, secret, signatures)
    since = since if _SINCE in said_tags else None
    return Word(address, time_ms, state, is_leaving, name, dict(tags), key, line, since, ill, notifies)


def read_word(line: bytes) -> Word | None:
    """Read a line as a word, or return None; whether its signature fits is `is_signed`'s to tell."""
    return _parse_record(line) if len(line) <= WORD_BYTES else None


@lru_cache(maxsize=1024)  # a record arrives from several peers; `read_word` limits the size of the keys
def _parse_record(line: bytes) -> Word | None:
    fields = _LINE.fullmatch(line)
    if fields is None:
        return None
    address = parse_cached(fields[1].decode("ascii"))
    if address is None:
        return None
    tags = read_tags(fields[6].decode("ascii"))
    since = int(tags.pop(_SINCE)) if _SECONDS.fullmatch(tags.get(_SINCE, "")) else None
    name = fields[5].decode("ascii")
    name = "" if name == _NOTHING else unquote(name) + _rest(tags.pop(_REST, ""))
    tags.pop(_CALLS, None)
    return Word(
        address,
        int(fields[2]),
        int(fields[3]),
        fields[4] == b"leaving",
        printable(clean(name), NAME_MAX),
        tags,
        decoded(fields[7]),
        line,
        since,
        ills.read({name: tags.pop(name) for name in (ills.ILL, ills.FAILING) if name in tags}),
        tags.pop(NOTIFIES, ""),
    )


def _split(name: str) -> tuple[str, str]:
    """Return how much of a name its field can hold, and the rest as its tag has it."""
    size = 0
    for at, character in enumerate(name):
        size += len(_quoted(character))
        if size > _NAME_BYTES:
            return name[:at], encoded(name[at:].encode("utf-8", "replace"))
    return name, ""


def _rest(text: str) -> str:
    return decoded(text.encode("ascii")).decode("utf-8", "replace") if _BASE64.fullmatch(text) else ""


def tags_text(tags: Mapping[str, str]) -> str:
    """Write tags as a word has them: `role=db&zone=eu`, in the order of their names."""
    return "&".join(f"{_quoted(name)}={_quoted(tags[name])}" for name in sorted(tags)) or _NOTHING


def with_tags(tags: Mapping[str, str], changes: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in {**tags, **changes}.items() if value}


def has_tags(tags: Mapping[str, str], wanted: Mapping[str, str]) -> bool:
    """Tell whether these are tags of somebody who is wanted. An empty value is for those without the tag."""
    return all(tags.get(clean(name), "") == clean(value) for name, value in wanted.items())


def tags_problem(tags: Mapping[str, str], name: str = "") -> str | None:
    """Return why no word can carry these tags, and the rest of a long name, or None."""
    rest = _split(name)[1]
    text = tags_text({**tags, _REST: rest} if rest else tags)
    if len(text) <= TAGS_BYTES:
        return None
    hints = [f"the name takes {len(rest) + len(_REST) + 2} of them"] if rest else []
    if not "".join(chain(tags, tags.values())).isascii():
        hints.append("a letter outside ASCII takes 6 or more")
    return "; ".join([f"expected at most {TAGS_BYTES} bytes for all tags, not {len(text)}", *hints])


def read_tags(text: str) -> dict[str, str]:
    if text == _NOTHING:
        return {}
    pairs = (pair.partition("=") for pair in text.split("&"))
    return {_plain(name): _plain(value) for name, _, value in pairs}


def _plain(text: str) -> str:
    """Decode a percent-encoded text into the form that is compared, and escape control characters."""
    return printable(clean(unquote(text)))


def _quoted(text: str) -> str:
    """Percent-encode a text, and a lone `-` too, as that stands for nothing."""
    return "%2D" if text == _NOTHING else quote(text, safe=_PLAIN, errors="replace")


@lru_cache(maxsize=8)
def marks_of(urls: tuple[str, ...]) -> str:
    """Return a mark for each URL in `notify.urls`, with commas between: nodes compare them.

    It stands for its host or program, and its number among those with the same. So nobody can guess a key.
    """
    seen = Counter[str]()
    marks = []
    for url in urls:
        who = url.split()[0] if url.startswith("exec:") and url.split() else only_hosts(url)
        seen[who] += 1
        marks.append(
            blake2b(f"{who} {seen[who]}".encode("utf-8", "replace"), digest_size=_MARK_BYTES).hexdigest()
        )
    return BETWEEN.join(marks)
