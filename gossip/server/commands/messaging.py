"""The commands `event` and `ask`, which send user events and queries to the members."""

import shlex
from collections.abc import Callable, Sequence

from gossip.common.config.setting_types import parse_seconds
from gossip.common.usage.selector import Selector, parse_selector
from gossip.common.util.typos import find_filter_typo
from gossip.core.text import printable
from gossip.core.user_messages import require_user_name
from gossip.core.views.models import MemberView, round_seconds
from gossip.core.wire.address import is_in_networks
from gossip.core.wire.record import matches_tags
from gossip.server.api import NodeApi, QueryResponse
from gossip.server.commands import as_json, completion
from gossip.server.commands.arguments import resolve_node
from gossip.server.commands.as_text import escape_input
from gossip.server.commands.query_text import format_query_failures, format_query_response
from gossip.server.commands.registry import (
    CHANGE,
    SOME,
    CommandError,
    CommandOption,
    CommandResult,
    UsageError,
    command,
)

_TIMEOUT_S = 5.0
_TIMEOUT_MAX_S = 600.0
_SUGGESTIONS_MAX = 8

_TAG = CommandOption(
    "tag",
    "only members with this tag; repeatable",
    "KEY=VALUE",
    repeatable=True,
    completer=completion.complete_live_tag,
)


@command(
    "event NAME [TEXT]",
    "broadcast an event, which triggers hooks",
    arity=SOME,
    options=(_TAG,),
    example="event deploy v42 --tag role=web",
    reports="argument",
    text_after=1,
    group=CHANGE,
    needs_all_members=True,
)
def _event(node: NodeApi, args: list[str], *, tag: Sequence[str] = ()) -> CommandResult:
    """Run `event`: broadcast a user event to the members with the given tags. Delivery is not confirmed."""
    name, *words = args
    members = node.members()
    tags = _require_exact_tags(node, members, tag)
    recipients = [view for view in members if matches_tags(view.tags, tags)]
    if not recipients:
        raise _no_match_error(tag)
    try:
        node.send_event(name, " ".join(filter(None, words)), tags)
    except ValueError as error:
        raise CommandError(str(error)) from None
    to = f"members with {_format_tag_filters(tag)}" if tag else "all members"
    warning = "" if all(view.is_own for view in recipients) else _predict_refusal(node)
    return CommandResult((f"sent {escape_input(name)} to {to}",), warning=warning)


def _predict_refusal(node: NodeApi) -> str:
    """Return a warning if the other members' hooks will probably refuse this node's events, or else "".

    Members do not announce their `hooks.accept_from`, but the hosts of a cluster usually share it. The event
    is no failure even so, because programs that use the library receive it from any sender.
    """
    own_ip = node.status().own.address.host
    if is_in_networks(own_ip, node.config.current.hooks.accept_from):
        return ""
    return (
        f"warning: another member runs its hooks only if its hooks.accept_from includes {own_ip}; "
        "this node's own does not"
    )


@command(
    "ask NAME [TEXT]",
    "query all members; their hooks respond",
    arity=SOME,
    options=(
        _TAG,
        CommandOption(
            "to",
            "only this member",
            "MEMBER",
            completer=completion.complete_known_node,
            names_one_member=True,
        ),
        CommandOption("timeout", f"how long to wait for responses (default {_TIMEOUT_S:g})", "SECONDS"),
        CommandOption("json", "one line of JSON per member"),
    ),
    example="ask uptime --tag role=web",
    is_live=True,
    text_after=1,
    progress="waiting for more responses",
    group=CHANGE,
    needs_all_members=True,
)
def _ask(
    node: NodeApi,
    args: list[str],
    *,
    show: Callable[[str], None],
    tag: Sequence[str] = (),
    to: str = "",
    timeout: str = "",
    json: bool = False,
) -> CommandResult:
    """Run `ask`: send a query to the selected members and pass each response to `show` as it arrives.

    The command succeeds only if all of them respond in time. In text mode, the result lists those that did
    not.
    """
    responses: list[QueryResponse] = []

    def on_response(response: QueryResponse) -> None:
        responses.append(response)
        if json:
            fields = {
                "address": str(response.member),
                "name": response.name or None,
                "text": None if response.problem else response.text,
                "problem": response.problem or None,
                "took_s": round_seconds(response.took_s),
                "is_truncated": response.is_truncated,
            }
            show(as_json.encode_line(fields))
        elif not response.problem:
            for line in format_query_response(response):
                show(line)

    name, *words = args
    only = resolve_node(node, to) if to else None
    members = node.members() if tag else ()
    selector = _parse_tag_options(node, members, tag)
    try:
        timeout_s = parse_seconds(timeout) if timeout else _TIMEOUT_S
    except ValueError:
        timeout_s = 0.0
    if not 0 < timeout_s <= _TIMEOUT_MAX_S:
        expected = f"expected --timeout SECONDS, more than 0 and at most {_TIMEOUT_MAX_S:g}"
        raise UsageError(f"{expected}; got {escape_input(timeout)}")
    try:
        require_user_name(name)
        node.ask(name, " ".join(filter(None, words)), selector, timeout_s, on_response, only)
    except ValueError as error:
        raise CommandError(str(error)) from None
    if not responses and only is not None:
        raise CommandError(f"{only} is not a member" + (f" with {_format_tag_filters(tag)}" if tag else ""))
    if not responses:
        raise _no_match_error(tag)
    failed = [response for response in responses if response.problem]
    lines = () if json else tuple(format_query_failures(failed))
    return CommandResult(lines, ok=not failed, warning=selector.describe_idle_words(members))


def _parse_tag_options(node: NodeApi, members: Sequence[MemberView], tag: Sequence[str]) -> Selector:
    if not tag:
        return Selector()
    return parse_selector(tags=tag).prepare_for_acting([*members, *node.blacklist()])


def _require_exact_tags(node: NodeApi, members: Sequence[MemberView], tag: Sequence[str]) -> dict[str, str]:
    """Return `--tag` values as the wire carries them: one exact value for each key.

    For any other selection, raise CommandError with the options that together reach the same members.
    """
    selector = _parse_tag_options(node, members, tag)
    if all(first.is_exact and not others for first, *others in selector.group_tags()):
        return {term.key: term.value for term in selector.tags}
    keys = dict.fromkeys(term.key for term in selector.tags)

    def format_options(view: MemberView) -> str:
        return " ".join("--tag " + shlex.quote(f"{key}={view.tags.get(key, '')}") for key in keys)

    options = sorted({*map(format_options, selector.select(members))})
    if not options:
        raise _no_match_error(tag)
    advice = "run it with " + printable(", then with ".join(options))
    if len(options) > _SUGGESTIONS_MAX:
        advice = "give those members a shared tag, and select that"
    raise CommandError(f"not sent: event carries only one exact value for each tag; {advice}")


def _no_match_error(tag: Sequence[str]) -> CommandError:
    """Return the error for `--tag` filters that match no member, pointing out a likely typo."""
    typo = next(filter(None, (find_filter_typo(each, "--tag ") for each in tag)), "")
    message = f"no member has {_format_tag_filters(tag)}"
    return CommandError(f"{message}: {typo}" if typo else message)


def _format_tag_filters(tag: Sequence[str]) -> str:
    """Join `--tag` filters for a message: `role=web and zone=eu`."""
    return " and ".join(map(escape_input, tag))
