"""One table of selections, which every command and the web UI's filter must pass."""

from gossip.core.views.models import MemberView
from gossip.core.wire.health_tags import FailingCheck
from tests.support.fake_node import FakeNodeApi

HOSTS = [
    MemberView("10.0.0.2:5002", 0, name="lb-1", tags={"role": "lb"}, is_own=True),
    MemberView("10.0.0.3:5002", 0, name="web-1", tags={"role": "web", "zone": "a"}),
    MemberView("10.0.4.4:5002", 0, name="web-2", tags={"role": "web", "zone": "b", "version": "41"}),
    MemberView("[fd00::5]:5009", 0, name="db-1", tags={"role": "db", "zone": "a"}),
]
# The words, and the sorted names of the hosts that they select.
BY_TAG = [
    ("role=web", "web-1 web-2"),
    ("role==web", "web-1 web-2"),
    ("role=web role=db", "db-1 web-1 web-2"),
    ("role=web zone=a", "web-1"),
    ("role=web zone=a role=db", "db-1 web-1"),
    ("role=w*", "web-1 web-2"),
    ("role=?b", "db-1 lb-1"),
    ("role!=db", "lb-1 web-1 web-2"),
    ("role!=db role!=lb", "web-1 web-2"),
    ("role!=w*", "db-1 lb-1"),
    ("role=*b role!=web", "db-1 lb-1"),
    ("zone!=a", "lb-1 web-2"),
    ("zone==", "lb-1"),
    ("role=lb zone=", "lb-1"),
    ("zone!=", "db-1 web-1 web-2"),
    ("zone=*", "db-1 web-1 web-2"),
    ("role=db zone=b", ""),
    ("role=wbe", ""),
    ("role=w", ""),
    ("zone=", "lb-1"),
]
SELECTIONS = [
    *BY_TAG,
    ("web-1", "web-1"),
    ("web-1 db-1", "db-1 web-1"),
    ("w*b* db-1", "db-1 web-1 web-2"),
    ("web-* db-1 zone=a", "db-1 web-1"),
    ("*-1 role!=db", "lb-1 web-1"),
    ("10.0.0.*", "lb-1 web-1"),
    ("10.0.4.4 [fd00::5]:5009", "db-1 web-2"),
    ("fd00::5 web-1", "db-1 web-1"),
    ("5009 web-1", "db-1 web-1"),
    ("web-1 role=db", ""),
    ("web-* *-1", "db-1 lb-1 web-1 web-2"),
    ("web-* web-1", "web-1 web-2"),
]
# `retire` refuses these words.
OVERLAPPING = ("role=*b role=w*", "db-1 lb-1 web-1 web-2")

_HTTP = FailingCheck("http", 1, "not ok: backend dead")
_FAILS = {"unhealthy_reason": "http fails", "failing": (_HTTP,)}
_DEAD = {"status": "dead", "blacklisted": "refused"}
_FIELDS = {
    "self": {"is_own": True},
    "plain": {"tags": {"queue": "dead", "was": "unhealthy", "site": "europe"}},
    "advised": {"failing": (FailingCheck("deadlock", 1, "", ()),)},
    "broker": _FAILS | {"failing": (_HTTP, FailingCheck("quota", 1, ""))},
    "slow": _FAILS | {"failures": 1, "status": "suspect"},
    "new": _FAILS | {"starting": (_HTTP,), "excused": ("http",)},
    "idle": _FAILS | {"drained": "left for repair"},
    "far": {"unreachable_s": 1.0, "flapping_s": 1.0},
    "liar": {"strikes": 1},
    "off": _DEAD | {"drained": "", "tags": {"site": "europe"}},
    "lost": _DEAD | {"blacklisted": "timeout", "unconfirmed": True},
    "late": {"status": "left", "blacklisted": "left", "absent": True, "tombstone_age_s": 99.0},
    "evil": {"status": "misbehaving", "blacklisted": "lied"},
    "shut": {"status": "blocked", "blacklisted": "manual"},
}
HOSTS_IN_STATES = [
    MemberView(f"10.0.0.{number}:5001", 0, name=name, **fields)
    for number, (name, fields) in enumerate(_FIELDS.items(), 1)
]
BY_STATE = {
    "healthy": "advised plain self",
    "ok": "advised plain self",
    "unhealthy": "broker slow",
    "failing": "advised broker idle slow",
    "starting": "new",
    "drained": "idle off",
    "suspect": "slow",
    "unreachable": "far",
    "flapping": "far",
    "distrusted": "liar",
    "dead": "lost off",
    "unresponsive": "lost",
    "missing": "lost",
    "left": "late",
    "absent": "late",
    "blacklisted": "evil",
    "banned": "evil",
    "misbehaving": "evil liar",
    "blocked": "shut",
    "dead drained": "idle lost off",
    "suspect unhealthy": "broker slow",
    "starting blocked": "new shut",
    "broker plain unhealthy": "broker",
    "broker healthy": "",
    "broker ok": "",
    "quota": "broker",
    "http quota": "broker idle slow",
    "db-1 healthy": "",
    "db-1 http": "broker idle slow",
    "db-1 cache dead left": "",
}


def build_node_with_states():
    members = [host for host in HOSTS_IN_STATES if host.tombstone_status is None]
    return build_node(members, HOSTS_IN_STATES[len(members) :])


def list_selections(command):
    """Return the rows of the table for one command, or for "web"."""
    return SELECTIONS if command == "retire" else [*SELECTIONS, OVERLAPPING]


def build_node(members=HOSTS, tombstones=()):
    """Return a fake node that knows exactly these hosts."""
    node = FakeNodeApi()
    node.members = lambda: list(members)
    node.blocked = list(tombstones)
    return node


def join_names(hosts) -> str:
    return " ".join(sorted(host.name for host in hosts))
