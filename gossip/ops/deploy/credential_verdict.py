"""Decide whether `install` may write a new credential, from the answers of the peers. There is no I/O here.

Peers can disagree: a host that a key rotation has locked out refuses the current secret, and accepts the
revoked one. So the burden of proof depends on whether the credential is older than the installed one.
docs/internals/DEPLOY-RULES.md has the table of cases.
"""

from collections.abc import Mapping
from enum import Enum, auto
from typing import Final, NamedTuple

from gossip.core.wire.reply import RawReply, RequestFailure
from gossip.ops.deploy import layout
from gossip.ops.deploy.secret_passes import accepted_secrets
from gossip.server.net.tls.certificates import SecretName
from gossip.server.net.tls.errors import INCONCLUSIVE_REASONS, TlsReason

# REVOKED and EXPIRED describe the peer's own certificate. If they counted as refusals, a revoked peer would
# block the CRL that revokes it, and expired peers would block the first renewed certificate.
_REFUSALS: Final = {*TlsReason} - INCONCLUSIVE_REASONS - {TlsReason.REVOKED, TlsReason.EXPIRED}
_ADVICE: Final = "nothing was changed. Use the cluster's current secret, or a new pass or certificate"
_OVERRIDE: Final = (
    "To move this host to another cluster, name only new seeds with --join. "
    "To start afresh with the same seeds and a new secret, stop the seeds that have the old one, "
    f"delete {layout.SECRET_FILE} and use --join"
)

# By the peer's address, or by a seed's unresolved name.
type Answers = Mapping[str, RawReply | RequestFailure]


class Seeds(Enum):
    """Which seeds the command line names."""

    UNNAMED = auto()
    REPEATED = auto()  # the host already has at least one of them
    NEW = auto()


class CredentialChange(NamedTuple):
    """How a new credential relates to the installed one."""

    is_older: bool  # its secret has a lower generation
    is_move: bool  # to another cluster, so the present members are not asked


def classify_change(
    credential: str | None, installed: str | None, seeds: Seeds, *, changes_ca: bool
) -> CredentialChange:
    """Compare the texts of two secrets or passes. `credential` is None if only TLS settings change."""
    new = _read_secret_names(credential)
    old = _read_secret_names(installed)
    if not new:
        return CredentialChange(is_older=False, is_move=changes_ca and seeds is Seeds.NEW)
    newest = max(name.number for name in new)
    is_older = any(name.number > newest for name in old)
    # A wrong or revoked secret looks like that of another cluster. Only new seeds distinguish a move from a
    # repeated command, which may well include --join. To keep a seed, the operator deletes the old secret.
    names_other_cluster = seeds is Seeds.NEW or (seeds is Seeds.REPEATED and not old)
    return CredentialChange(is_older, is_move=names_other_cluster and new.isdisjoint(old))


def find_objection(change: CredentialChange, answers: Answers) -> str | None:
    """Return why the credential must not be installed, as a message for the operator, or None if it may."""
    advice = _ADVICE if change.is_move and not change.is_older else f"{_ADVICE}. {_OVERRIDE}"
    can_outweigh = not change.is_older and any(isinstance(each, RawReply) for each in answers.values())
    # CRLs are not gossiped, so a peer that accepts a revoked certificate merely lacks the list.
    vetoes = {TlsReason.REJECTED_AS_REVOKED} if can_outweigh else _REFUSALS
    for peer, answer in sorted(answers.items()):
        if isinstance(answer, RequestFailure) and answer.reason in vetoes:
            return f"the new credential does not work with {peer} ({answer.detail}); {advice}"
    if change.is_older and not _confirms_older_secret(answers, is_move=change.is_move):
        return f"this host already has a later secret; {advice}"
    return None


def _confirms_older_secret(answers: Answers, *, is_move: bool) -> bool:
    """Return whether `answers`, none of which is a refusal, justify the step back to a lower generation."""
    if not answers:
        return is_move  # the host is the first seed of a new cluster
    over_tls = [isinstance(each, RawReply) and each.binding is not None for each in answers.values()]
    # Within one cluster, the only peer that is up may be the one that was locked out.
    return any(over_tls) if is_move else all(over_tls)


def _read_secret_names(text: str | None) -> set[SecretName]:
    """Return the secrets that a secret file or a pass accepts; none if it is missing or damaged."""
    try:
        return {*accepted_secrets(text or "")}
    except ValueError:
        return set()
