"""Find the settings that a user meant by an unknown key, for files, `--set`, `settings` and `set`."""

import re
from collections.abc import Collection
from typing import Final

from gossip.common.util.typos import find_similar

SYNONYMS: Final = {  # similar programs' names for our settings and options
    **dict.fromkeys(("addr", "address", "bind", "bind_addr", "host", "ip", "port"), "listen"),
    **dict.fromkeys(("bootstrap", "peer", "peers", "retry_join", "seed", "seeds", "start_join"), "join"),
    **dict.fromkeys(("hostname", "id", "node", "node_name"), "name"),
    **dict.fromkeys(("encrypt", "encrypt_key", "password"), "secret"),
}
# These resemble another setting, which would accept their value and do something else with it.
_FALSE_FRIENDS: Final = {
    **dict.fromkeys(("cluster.name", "cluster.id", "node.cluster_name"), "node.cluster"),
    **dict.fromkeys(("health.interval", "health.interval_s"), "health.every_s"),
    **dict.fromkeys(("tls.ca_cert", "tls.cacert"), "tls.ca"),
}
_MAIN_SECTIONS: Final = ("", "node", "gossip")  # where users put what another program has at the top level
_KIND_SUFFIX: Final = re.compile(r"_(?:addr|address|file|path|port)$")  # `advertise_addr`, `ca_file`


def suggest_keys(typed: str, keys: Collection[str]) -> str:
    """Return those of `keys` that `section.name` or a bare name may mean, joined by "or"; or else "".

    Only the names are compared. With their common section, `node.bind` would look like `node.join`, which
    even accepts the same value.
    """
    typed = typed.lower().replace("-", "_")
    section, _, name = _FALSE_FRIENDS.get(typed, typed).rpartition(".")
    names = {key: key.partition(".")[2] for key in keys}
    own = {each: key for key, each in names.items() if key.startswith(f"{section}.")}
    stem = _KIND_SUFFIX.sub("", name)
    synonym = SYNONYMS.get(name) or SYNONYMS.get(stem)
    if synonym not in own and own and section not in _MAIN_SECTIONS:
        synonym = None  # `log.host` is no address to listen on
    similar = _find_in_section(name, own) or find_similar(name, names.values(), cutoff=0.8)
    for wanted in (name, synonym, stem, similar):
        if wanted in own:
            return own[wanted]
        if found := [key for key in keys if wanted in (names[key], key.replace(".", "_"))]:
            return " or ".join([key for key in found if key.startswith("node.")] or found)
    return ""


def _find_in_section(name: str, names: Collection[str]) -> str:
    """Return the one of a section's `names` that `name` resembles, extends or abbreviates, or ""."""
    swapped = [each for each in names if sorted(each) == sorted(name)]  # `kye` is too short to be similar
    related = [each for each in names if name.startswith(each) or f"_{name}_" in f"_{each}_"]
    return (
        find_similar(name, swapped, cutoff=0.6)
        or find_similar(name, names, cutoff=0.75)
        or find_similar(name, related, cutoff=0)
    )
