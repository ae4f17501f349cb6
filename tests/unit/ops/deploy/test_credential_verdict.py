"""The tables of cases for `install`'s decision on a new credential."""

import pytest

from gossip.common.config.secret_file import Secret, format_secrets
from gossip.core.wire.binding import UNBOUND
from gossip.core.wire.reply import RawReply, ReplyEnd, RequestFailure
from gossip.ops.deploy.credential_verdict import CredentialChange, Seeds, classify_change, find_objection
from gossip.server.net.tls.secret import issue_pass

FIRST = Secret(1, b"a" * 32)
SECOND = Secret(2, b"b" * 32)
TEXTS = {
    "first": format_secrets([FIRST]),
    "first pass": issue_pass(["127.0.0.1"], [FIRST]),
    "rotating": format_secrets([FIRST, SECOND]),
    "second": format_secrets([SECOND]),
    "foreign": format_secrets([Secret(1, b"c" * 32)]),
    "damaged": "gossipd-secret-",
    "none": None,
}
REPLIES = {
    "accepts": RawReply(b"\n", ReplyEnd.CLOSED, binding=UNBOUND),
    "plaintext": RawReply(b"\n", ReplyEnd.CLOSED),
}
USUAL = CredentialChange(is_older=False, is_move=False)
MOVE = CredentialChange(is_older=False, is_move=True)
OLDER = CredentialChange(is_older=True, is_move=False)
OLDER_MOVE = CredentialChange(is_older=True, is_move=True)


@pytest.mark.parametrize(
    ("new", "installed", "seeds", "expected"),
    [
        ("second", "first", Seeds.UNNAMED, USUAL),
        ("second", "first", Seeds.NEW, MOVE),
        ("second", "rotating", Seeds.NEW, USUAL),
        ("first pass", "first", Seeds.NEW, USUAL),
        ("foreign", "first pass", Seeds.UNNAMED, USUAL),
        ("foreign", "first", Seeds.REPEATED, USUAL),
        ("foreign", "first pass", Seeds.REPEATED, USUAL),
        ("second", "foreign", Seeds.REPEATED, USUAL),
        ("foreign", "first", Seeds.NEW, MOVE),
        ("foreign", "second", Seeds.NEW, OLDER_MOVE),
        ("first pass", "second", Seeds.UNNAMED, OLDER),
        ("first pass", "second", Seeds.REPEATED, OLDER),
        ("first", "rotating", Seeds.NEW, OLDER),
        ("first", "none", Seeds.REPEATED, MOVE),
        ("first", "damaged", Seeds.UNNAMED, USUAL),
        ("none", "second", Seeds.NEW, USUAL),
    ],
)
def test_kind_of_change(new, installed, seeds, expected):
    assert classify_change(TEXTS[new], TEXTS[installed], seeds, changes_ca=False) == expected


def test_another_ca_is_a_move_only_with_new_seeds():
    assert [each for each in Seeds if classify_change(None, None, each, changes_ca=True).is_move] == [
        Seeds.NEW
    ]


@pytest.mark.parametrize(
    ("peers", "allowed"),
    [
        ("", {USUAL, MOVE, OLDER_MOVE}),
        ("accepts accepts", {USUAL, MOVE, OLDER, OLDER_MOVE}),
        ("accepts timeout", {USUAL, MOVE, OLDER_MOVE}),
        ("accepts tls_other_secret", {USUAL, MOVE}),
        ("accepts tls_rejected", {USUAL, MOVE}),
        ("accepts tls_rejected_as_revoked", set()),
        ("plaintext", {USUAL, MOVE}),
        ("refused reset timeout tls_handshake tls_no_answer tls_name_unanswered", {USUAL, MOVE}),
        ("tls_revoked tls_expired", {USUAL, MOVE}),
        ("timeout tls_other_secret", set()),
        ("tls_rejected", set()),
        ("tls_wrong_ca", set()),
        ("tls_required", set()),
        ("tls_plain_peer", set()),
    ],
)
def test_changes_that_the_answers_allow(peers, allowed):
    answers = {f"n{n}": REPLIES.get(each) or RequestFailure(each) for n, each in enumerate(peers.split())}
    assert {each for each in (USUAL, MOVE, OLDER, OLDER_MOVE) if not find_objection(each, answers)} == allowed
