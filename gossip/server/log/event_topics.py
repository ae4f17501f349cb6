"""The questions that people ask of the log, and the events that answer them.

Event names are released, and few people would guess them. `gossipd events WORD` and the first table of
docs/EVENTS.md both come from `TOPICS`.
"""

import re
from typing import Final, NamedTuple


class Topic(NamedTuple):
    """A question, the words that people search for, and the events. Spaces separate words and events."""

    question: str
    words: str
    events: str
    status: str = ""  # the value of `status` that the first event has

    def describe(self) -> str:
        first, *others = self.events.split()
        return ", ".join([f'{first} with "status":"{self.status}"' if self.status else first, *others])


TOPICS: Final = (
    Topic("Who joined?", "join joined", "member_added"),
    Topic("Who died?", "dead death die died down failed failure killed", "member_blacklisted", "dead"),
    Topic("Who left gracefully?", "leave left", "member_blacklisted", "left"),
    Topic("Who was removed, for any reason?", "gone removed", "member_blacklisted"),
    Topic("Who was retired?", "retire retired retirement", "member_retired displaced_host_settled"),
    Topic("Who ran a command?", "audit command user sudo denied", "user_command"),
    Topic("Who rejoined?", "back rejoin rejoined", "member_forgiven"),
    Topic("Who is flapping?", "flap flapping", "member_unsteady"),
    Topic("Who is unhealthy or drained?", "unhealthy health check drain drained", "member_ill"),
    Topic("Who is healthy again?", "healthy recovered undrain", "member_well"),
    Topic("Why did a role move?", "role primary failover", "role_changed"),
    Topic("Who was banned?", "ban banned misbehaving", "member_blacklisted", "misbehaving"),
    Topic(
        "Who lied?",
        "lie lied liar lying forged forgery malicious",
        "strike_given hint_disproved own_entry_refuted peer_distrusted record_rejected",
    ),
    Topic("Was an alert sent?", "alert notification", "people_told people_not_told"),
    Topic("Was there a partition?", "partition partitioned split brain", "cut_off back_in_touch"),
    Topic("Does a firewall interfere?", "firewall unreachable", "not_called member_unreachable"),
    Topic(
        "Why did a join fail?",
        "join failed failure seed",
        "join_failed join_unresolved candidate_refused cluster_mismatch tls_refused",
    ),
    Topic(
        "Were logs lost?",
        "lost loss dropped log",
        "events_dropped spool_dropped spool_damaged event_refused batch_partly_refused",
    ),
    Topic("Does a log sink work?", "sink", "shipping_failed shipping_resumed event_refused collector_warned"),
    Topic("Is the secret wrong or exposed?", "secret", "tls_refused join_failed open_to_all key_exposed"),
    Topic("Is a clock wrong?", "clock skew time", "clock_wrong clock_jumped"),
    Topic("Did a reload work?", "reload config", "settings_reloaded reload_refused"),
    Topic("Did this node restart?", "start restart stop", "listener_started start_failed node_stopped"),
    Topic("Did this node crash or stall?", "crash bug stall", "greenlet_crashed hub_error process_paused"),
)


def find_topic(name: str) -> Topic | None:
    """Return the first topic that has every word of a name such as `alerts`, `lost logs` or `MemberLeft`."""
    words = re.split(r"[_ -]", re.sub(r"^(?:member|node)[_ -]?", "", name.lower()))
    for topic in TOPICS:
        if all({word, word.removesuffix("s")} & {*topic.words.split()} for word in words):
            return topic
    return None
