"""Sentences about a `LivenessSurvey`, for the `disagree` command and the web UI."""

from collections.abc import Sequence

from gossip.common.presentation.member_text import join_with_and
from gossip.core.text import format_count, printable
from gossip.core.views.disagreement import Disagreement, LivenessSurvey, TableFlaw, find_disagreements
from gossip.core.wire.address import Address

_MAX_LISTED_DISAGREEMENTS = 10
_MAX_NAMED_NODES = 5
_SIGNS_OF_LYING = (TableFlaw.INVALID, TableFlaw.DISTRUSTED)
_FLAWS = {
    TableFlaw.INVALID: "an invalid table",
    TableFlaw.INCOMPLETE: "an incomplete table",
    TableFlaw.CONTRADICTORY: "a table that contradicts most members' own records",
    TableFlaw.DISTRUSTED: "false information recently",
}


def describe_survey(survey: LivenessSurvey) -> list[str]:
    """Return sentences on the disagreements, or on the agreement, and on peers without a vote."""
    found = find_disagreements(survey)
    own = _format_node(survey, survey.own)
    number = len(survey.alive_by_peer)
    lines = [_describe_disagreement(survey, each) for each in found[:_MAX_LISTED_DISAGREEMENTS]]
    if len(found) == 2 and [each.dead for each in found] == [[found[1].subject], [found[0].subject]]:
        both = _format_nodes(survey, [each.subject for each in found])
        lines = [f"{both} see each other as dead, but all others see both alive: their link is broken."]
    elif len(found) > _MAX_LISTED_DISAGREEMENTS:
        lines.append(f"Views differ on {len(found) - _MAX_LISTED_DISAGREEMENTS} more.")
    elif not number:
        lines = ["No other member sent a usable table." if survey.flaws else "No other member responded."]
    elif not found and number == 1:
        lines = [f"{_format_nodes(survey, list(survey.alive_by_peer))} agrees with {own}."]
    elif not found:
        others = f"The {number} members {_describe_voters(survey)}"
        if number == survey.peer_count:
            others = f"All {number} other members"
        lines = [f"{others} agree with {own}."]
    for flaw, what in _FLAWS.items():
        if senders := [peer for peer, each in survey.flaws.items() if each is flaw]:
            verb = "is" if len(senders) == 1 else "are"
            lines.append(f"{_format_nodes(survey, senders)} sent {what}, and {verb} not counted.")
    if lonely := [peer for peer, flaw in survey.flaws.items() if flaw is TableFlaw.EMPTY]:
        # This comes first, because the agreement of the others would otherwise read as the result.
        lists = "lists" if len(lonely) == 1 else "list"
        cause = "check for a firewall that blocks outbound connections, or for a liar"
        lines.insert(0, f"{_format_nodes(survey, lonely)} {lists} no other member: {cause}.")
    asked = number + len(survey.flaws) + len(survey.unresponsive)
    if survey.unresponsive:
        lines.append(f"{_format_nodes(survey, survey.unresponsive)} did not respond.")
    if asked < survey.peer_count:
        lines.append(f"Queried a random sample of {asked} of {survey.peer_count} members.")
    return lines


def _describe_disagreement(survey: LivenessSurvey, each: Disagreement) -> str:
    """Describe a disagreement, minority first. A large side is counted instead of named."""
    few, many = sorted((each.alive, each.dead), key=len)
    is_misbehaving = each.subject in survey.banned or survey.flaws.get(each.subject) in _SIGNS_OF_LYING
    removed = "blacklisted" if is_misbehaving else "dead"
    what, other = ("alive", removed) if few is each.alive else (removed, "alive")
    see = "sees" if len(few) == 1 else "see"
    rest = f"{_format_nodes(survey, many)} {'sees' if len(many) == 1 else 'see'} it as {other}"
    if len(many) > _MAX_NAMED_NODES:
        with_own = f", including {_format_node(survey, survey.own)}," if survey.own in many else ""
        rest = f"The {len(many)} other members {_describe_voters(survey)}{with_own} see it as {other}"
    return f"{_format_nodes(survey, few)} {see} {_format_node(survey, each.subject)} as {what}. {rest}."


def _describe_voters(survey: LivenessSurvey) -> str:
    return "with a usable table" if survey.flaws else "that responded"


def _format_nodes(survey: LivenessSurvey, nodes: Sequence[Address]) -> str:
    """Return the sorted names of a few nodes, or only their number if there are many."""
    if len(nodes) > _MAX_NAMED_NODES:
        return format_count(len(nodes), "node", "nodes")
    return join_with_and(sorted(_format_node(survey, node) for node in nodes))


def _format_node(survey: LivenessSurvey, node: Address) -> str:
    """Return a node's printable name, or its address if it has none."""
    return printable(survey.alive.get(node) or survey.dead.get(node, "")) or str(node)
