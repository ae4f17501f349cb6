"""What the users of a deployment get, as lines without times, ports or sentences."""

import json
import re
from collections import Counter

from dns import query, rcode
from dns.message import make_query

from tests.support.polling import DEADLINE_S
from tests.support.processes import HOST

_QUESTIONS = (
    "web.role.gossip A",
    "db-1.node.gossip A",
    "_http._tcp.web.role.gossip SRV",
    "shop.service.gossip SRV",
)
_PAGES = ("/readyz", "/sd?port_tag=http", "/v1/catalog/services")
_MEMBER_KEYS = ("name", "address", "status", "state", "tags")
# The number of other events depends on timing.
_LOGGED = (
    "listener_started",
    "member_added",
    "member_blacklisted",
    "member_well",
    "settings_reloaded",
)


class Observer:
    """Reads the outputs of one deployment after each step."""

    def __init__(self, deployment):
        self._deployment = deployment
        self._lines_read = Counter()
        self._files = set()

    def observe(self):
        """Return lines by kind of output: the current answers, and what is new in every other output."""
        seen = {"files": self._read_file_changes(), **self._read_answers()}
        for kind, lines in self._read_histories().items():
            new = [line for line in lines[self._lines_read[kind] :] if "marker-" not in line]
            self._lines_read[kind] = len(lines)
            # A line begins with its host. Only the order within each host is defined.
            seen[kind] = sorted(new, key=lambda line: line.partition(" ")[0])
        return {kind: [self._hide_ports(line) for line in lines] for kind, lines in seen.items()}

    def _read_histories(self):
        site = self._deployment
        return {
            "hooks": site.read("hook.out"),
            "library": site.read("worker.out"),
            "stderr of the program": site.read("worker.err"),
            "stderr of lb-1": site.read("lb-1.err"),
            "exit statuses": site.statuses,
            "shipped events": _summarize_log(site.collector.received),
            "alerts": [
                f"{host['name']} {alert['event']}"
                for alert in site.webhook.received
                for host in alert["machines"]
            ],
        }

    def _read_answers(self):
        site = self._deployment
        if "lb-1" not in site.running:
            return {}
        members = json.loads(site.run("members", "--json"))
        return {
            "dns": [f"{question}: {self._resolve(question)}" for question in _QUESTIONS],
            "http": [f"{page}: {site.get(page)}" for page in _PAGES],
            "members --json": sorted(json.dumps([row[key] for key in _MEMBER_KEYS]) for row in members),
            "inventory": [json.dumps(json.loads(site.run("inventory")), sort_keys=True)],
        }

    def _resolve(self, question):
        reply = query.tcp(make_query(*question.split()), HOST, DEADLINE_S, self._deployment.dns_port)
        return [rcode.to_text(reply.rcode()), *sorted(map(str, reply.answer))]

    def _read_file_changes(self):
        """List new and deleted files and modes. Data directories count once all nodes have stopped."""
        site = self._deployment
        before = self._files
        self._files = set()
        for path in site.home.glob("*/*" if site.running else "*/**/*"):
            self._files.add(f"{path.relative_to(site.home)} {path.stat().st_mode & 0o777:o}")
            if ".jsonl" in path.name:
                months = re.findall(r"month-\d+", path.read_text())
                self._files.update(f"{path.parent.name} keeps the events of {month}" for month in months)
        return [
            f"{'new' if each in self._files else 'deleted'}: {each}" for each in sorted(self._files ^ before)
        ]

    def _hide_ports(self, line):
        for name, address in self._deployment.addresses.items():
            line = re.sub(rf"(?<!\d){address.partition(':')[2]}(?!\d)", f"<{name}>", line)
        return re.sub(rf"{self._deployment.collector.server_port}-\w+", "<collector>", line)


def _summarize_log(events):
    """Return one line for each event of `_LOGGED`, even if the collector has received it twice."""
    by_id = {each["id"]: each for each in events if each["event"] in _LOGGED}
    return [f"{each.get('name', 'lb-1')} {each['event']}" for each in by_id.values()]
