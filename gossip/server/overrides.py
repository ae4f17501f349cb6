"""Find the values that a node uses instead of its settings: those of commands, checks and its certificate."""

from gossip.common.config.loader import get_setting_value
from gossip.core.settings import Settings, list_role_tags
from gossip.core.wire.binding import Binding
from gossip.core.wire.record import Record
from gossip.server.api import Override

_CERTIFICATE = "the certificate"


def find_overrides(
    settings: Settings, own: Record, binding: Binding, strategy: str | None
) -> dict[str, Override]:
    """Return, by key, the values that differ from `settings`. `strategy` is that of a running attack."""
    in_effect = {
        "node.name": Override(binding.name or settings.node.name, _CERTIFICATE),
        "node.state": Override(own.state, "the command state"),
        "adversary.on": Override(strategy is not None, "the command adversary"),
        "adversary.strategy": Override(strategy or settings.adversary.strategy, "the command adversary"),
    }
    sources = {tag: "a check's sets_tags" for tag, _ in list_role_tags(settings.checks)}
    sources |= dict.fromkeys(binding.tags, _CERTIFICATE)
    for name in {**settings.tags, **own.tags}:
        source = sources.get(name, "the command tags")
        in_effect[f"tags.{name}"] = Override(own.tags.get(name, ""), source)
    return {key: each for key, each in in_effect.items() if each.value != get_setting_value(settings, key)}
