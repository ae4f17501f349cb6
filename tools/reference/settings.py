"""Generate docs/SETTINGS.md from gossip/common/config/reference.toml.

In that file's comments, a full stop at the end of a line ends a paragraph, and `## Title` is a heading.

The page has each setting's meaning, bounds and values. Advice, trade-offs and mechanisms are left to
`gossipd settings`.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Final

from gossip.common.config.loader import SETTINGS
from gossip.common.config.reference import ReferenceSection, parse_sections, read_reference
from gossip.core.settings import OPEN_TABLES
from tools.reference.markdown import (
    DOCS_DIR,
    abridge,
    code,
    join_page,
    link,
    render_code,
    render_text,
    render_title,
)

PAGE_FILE: Final = DOCS_DIR / "SETTINGS.md"

_HEADING: Final = re.compile(r"^## (.*)\n", re.MULTILINE)
_PARAGRAPH_END: Final = re.compile(r"(?<=\.)\n(?=[^\s-])")
_RESTART: Final = "Needs a restart."
_IN_INTRODUCTION: Final = re.compile(r"(?<=\.)\s+(`~`\sis\sexpanded[.;]|Needs a reload\.)")
# The later paragraphs that every setting keeps: those that define a value, or say when a change applies.
_DEFINITION: Final = re.compile(r'["-]|\S+\s=\s|`~` is|An interface|Needs a|.*the default is')
# Text that the page keeps although `abridge` would drop it, because it has names, limits or warnings. Each
# phrase selects the paragraphs of that setting that contain it.
_KEPT_WHOLE: Final = {
    "node.advertise": ("NAT",),
    "node.state": ("liveness",),
    "node.cluster": ("only if",),
    "node.data_dir": ("systemd",),
    "gossip.interval_s": ("anti-entropy",),
    "gossip.trust": ("every node's view",),
    "gossip.trust_advertised": ("NAT",),
    "gossip.allow": ("NAT", "any host"),
    "streams.silent_s": ("same value",),
    "suspicion.refused_s": ("restart grace",),
    "tls.secret": ("implies", "several files", "reload"),
    "tls.mode": ("no protection",),
    "tls.cert": ("reload",),
    "tls.ca": ("Any node",),
    "tls.crl": ("revoke", "reload"),
    "shell.history": ("KiB",),
    "control.socket": ("bytes", "/run/", "any process"),
    "http.listen": ("authentication",),
    "dns.listen": ("any client",),
    "health.fail_open": ("failing hosts too", "nothing"),
    "health.startup_s": ("unhealthy",),
    "hooks.run": ("shell",),
    "hooks.accept_from": ("Any process",),
    "notify.urls": ("webhook URLs", "#header", "bytes", "https_proxy"),
    "notify.left_after_s": ("drained",),
    "log.file": ("rotate",),
    "log.sinks": ("default output", "PASSWORD", "spool_dir"),
    "log.spool_dir": ("own spool",),
    "log.spool_max_bytes": ("An event takes",),
    "adversary.allow_remote": ("loopback",),
}
_IN_CONFIGURATION: Final = ("These are all", "Later sources", "On a running node")  # introductory paragraphs
_INTRODUCTION: Final = """\
This page gives the default, meaning and bounds of every setting; *restart* marks those that a reload cannot
change. `gossipd settings NAME` prints the full description, with the effects of lower and higher values.
[CONFIGURATION.md](CONFIGURATION.md) explains files, `--set` and reloads. An unknown key is an error.
"""


def render_page() -> str:
    """Return the text of docs/SETTINGS.md."""
    lines = [*render_title("Settings"), _INTRODUCTION]
    for paragraph in _uncomment(read_reference().partition("\n\n")[0]).split("\n\n"):
        if not paragraph.startswith(_IN_CONFIGURATION):
            lines += map(_link_settings, render_text(paragraph))
    for section in parse_sections():
        lines += _render_section(section)
    return join_page(lines)


def _render_section(section: ReferenceSection) -> Iterator[str]:
    """Yield a section's description, and then its settings or, if the user chooses its keys, its example."""
    yield from (f"## {section.name}", "")
    yield from _render_comment(section.comment, level=3)
    settings = list(section.settings())
    if not settings:
        example = _uncomment(section.text.removeprefix(section.comment))
        yield from render_code(filter(None, example.splitlines()), "toml")
    for name, comment, text in settings:
        default = text.removeprefix(comment).partition(" = ")[2].strip()
        yield from _render_setting(f"{section.name}.{name}", default, comment)


def _render_setting(key: str, default: str, comment: str) -> Iterator[str]:
    """Yield a setting's heading, default and description, and then the subsections of its comment."""
    description, *subsections = re.split(r"^(?=## )", comment, flags=re.MULTILINE)
    paragraphs = _PARAGRAPH_END.split(_uncomment(description).strip())
    restart = ", *restart*" if _RESTART in paragraphs else ""
    text = "\n\n".join(_select_text(key, [paragraph for paragraph in paragraphs if paragraph != _RESTART]))
    text = _IN_INTRODUCTION.sub("", text)
    if key.endswith("_s"):  # the introduction gives the unit
        text = re.sub(r",\sin\sseconds:", ":", text)
    lines = [_link_settings(line) for line in render_text(text)]
    yield from (f"### {key}", "", f"Default {code(default)}{restart}. {lines[0]}", *lines[1:])
    yield from _render_comment("".join(subsections))


def _select_text(key: str, paragraphs: Sequence[str]) -> Iterator[str]:
    """Yield what the page shows of a setting's paragraphs."""
    phrases = _KEPT_WHOLE.get(key, ())
    for index, paragraph in enumerate(paragraphs):
        if any(phrase in " ".join(paragraph.split()) for phrase in phrases):
            yield paragraph
        elif index == 0 or _DEFINITION.match(paragraph):
            yield abridge(paragraph)


def _render_comment(comment: str, level: int = 4) -> Iterator[str]:
    """Yield a TOML comment as Markdown, with its headings at this level."""
    for index, part in enumerate(_HEADING.split(comment)):
        if index % 2:
            yield from (f"{'#' * level} {part}", "")
        else:
            yield from map(_link_settings, render_text(_PARAGRAPH_END.sub("\n\n", _uncomment(part))))


def _uncomment(text: str) -> str:
    return re.sub(r"^# ?", "", text, flags=re.MULTILINE)


def _link_settings(line: str) -> str:
    """Turn each `section.key` and `[section]` into a link, unless it is part of a longer code span."""
    sections = {key.partition(".")[0] for key in SETTINGS} | {*OPEN_TABLES}

    def convert(found: re.Match[str]) -> str:
        name = found[0].strip("`")
        is_known = name in SETTINGS or (name.startswith("[") and name[1:-1] in sections)
        return link(code(name), name) if is_known else found[0]

    return re.sub(r"`[^`]+`|\b\w+\.\w+|\[\w+\]", convert, line)
