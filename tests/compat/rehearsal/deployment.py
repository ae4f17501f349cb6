"""An ordinary deployment of one version: three hosts with settings like production.toml, and a program.

lb-1 observes: it runs the hook, sends the alerts, ships its log and answers discovery queries.
"""

import json
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

from gossip.common.control.client import open_client
from tests.compat.rehearsal.receivers import Receiver
from tests.support import launch
from tests.support.polling import DEADLINE_S, wait_until
from tests.support.processes import HOST, environment, free_ports

NAMES = ("lb-1", "web-1", "db-1", "worker")
_PATIENT = {"first_answer_s": 20, "silent_s": 60}  # so that a busy machine makes nobody a suspect
_COMMON = """
node = {{ name = "{name}", cluster = "shop", listen = "{address}", join = ["{seed}"], data_dir = "data" }}
tls.secret = "../cluster.secret"
gossip.allow = ["127.0.0.0/8"]
tags = {{ role = "{role}", zone = "a", http = 8080 }}
http.listen = ":{http}"
suspicion = {{ first_answer_s = {first_answer_s}, silent_s = {silent_s} }}
log.leave_out = ["pull_finished"]
"""
_OWN = {
    "lb-1": """
dns.listen = ":{dns}"
services.shop = {{ tags = {{ role = "web" }}, port_tag = "http" }}
health.fail_open = false
hooks.run = ["{hook_events}=sh {home}/hook.sh"]
notify = {{ urls = ["{webhook}"], left_after_s = 600, problems = false }}
log.repeat_burst = 100
log.file = "archive.jsonl"
log.sinks = ["stdout", "file:agent.jsonl", "{collector}#gzip=no"]
log.rotate_max_age_s = 86400
""",
    "web-1": """
checks.web = "exec:test -e {home}/app-is-up"
health = {{ every_s = 0.5, timeout_s = 60, startup_s = 3600 }}
log.file = "archive.jsonl"
log.rotate_max_age_s = 86400
""",
    "db-1": "",
}
_HOOK_EVENTS = "join leave failed update unhealthy drained healthy"
_HOOK = 'echo "$(cat) $GOSSIPD_EVENT" | tr "\\t" " " >> "$(dirname "$0")/hook.out"\n'


class Deployment:
    """The processes and files in `home`. They end with the ExitStack `end`.

    `code` is the directory of the version that the next process runs. `statuses` lists how each command
    and process has ended.
    """

    def __init__(self, home, code, upgrade, end):
        self.home = home
        self.code = code
        self.upgrade = upgrade
        self.statuses = []
        self.running = {}
        ports = free_ports(len(NAMES))  # ascending, because some answers are sorted by address
        self.addresses = {name: f"{HOST}:{port}" for name, port in zip(NAMES, ports, strict=True)}
        self.http_ports = {name: free_ports(1)[0] for name in NAMES}
        self.dns_port = free_ports(1)[0]
        self.webhook, self.collector = (end.enter_context(Receiver(port)) for port in free_ports(2))
        self.app = home / "app-is-up"
        self._end = end
        self._markers = 0
        for name in NAMES:
            (home / name).mkdir(parents=True)
        for name in _OWN:
            self._write_settings(name)
        (home / "hook.sh").write_text(_HOOK)

    def _write_settings(self, name):
        text = (_COMMON + _OWN[name]).format(
            name=name,
            role=name.partition("-")[0],
            home=self.home,
            address=self.addresses[name],
            seed=self.addresses["lb-1"],
            http=self.http_ports[name],
            dns=self.dns_port,
            webhook=self.webhook.url,
            collector=self.collector.url,
            hook_events=",".join(["user", *(f"member-{each}" for each in _HOOK_EVENTS.split())]),
            **_PATIENT,
        )
        self.write(f"{name}/gossipd.toml", text)

    def write(self, file, text):
        (self.home / file).touch(0o600)
        (self.home / file).write_text(text)

    def read(self, file):
        """Return the complete lines of a file, if it exists."""
        path = self.home / file
        return path.read_text().split("\n")[:-1] if path.exists() else []

    def call(self, *words):
        """Run `gossipd WORDS`, and return the finished process."""
        command = [sys.executable, self.code / "gossipd.py", *words]
        return launch.run(command, cwd=self.home, env=environment(self.home))

    def run(self, command, *words, on="lb-1"):
        """Run an operator's command on a host, record its exit status, and return its output."""
        done = self.call(command, "--socket", self.addresses[on], *words)
        self.statuses.append(f"{on} {command}: {done.returncode}")
        return done.stdout

    def connect(self, name):
        """Return a client of a node's control socket, for a `with` block."""
        return closing(open_client(self.addresses[name], DEADLINE_S))

    def get(self, path, on="lb-1"):
        """Return the body of an HTTP page, or "" if the node does not serve it yet."""
        opener = build_opener(ProxyHandler({}))
        with (
            suppress(OSError),
            opener.open(f"http://{HOST}:{self.http_ports[on]}{path}", None, DEADLINE_S) as page,
        ):
            return page.read().decode()
        return ""

    def start(self, name):
        """Start a host's node or the program, and wait until it has joined."""
        arguments = [self.code / "gossipd.py", "--no-shell", "--config", "gossipd.toml"]
        if name == "worker":
            arguments = [Path(__file__).with_name("worker.py"), json.dumps(self._worker_options())]
        starts = self.read("worker.out").count("worker started") + (name == "worker")
        with (self.home / f"{name}.out").open("a") as out, (self.home / f"{name}.err").open("a") as err:
            process = launch.start(
                [sys.executable, *arguments],
                cwd=self.home / name,
                env=environment(self.home) | {"PYTHONPATH": str(self.code)},
                stdin=subprocess.PIPE,
                stdout=out,
                stderr=err,
            )
        self._end.enter_context(process)
        self._end.callback(process.kill)
        self.running[name] = process
        self.wait(lambda: self.get("/sd", on=name), f"the complete member list of {name}")
        self.wait(lambda: self.read("worker.out").count("worker started") == starts, "the program")
        self.settle()

    def _worker_options(self):
        return {
            "name": "worker",
            "listen": self.addresses["worker"],
            "join": self.addresses["lb-1"],
            "join_s": DEADLINE_S,
            "secret": str(self.home / "cluster.secret"),
            "settings": {
                "node": {"cluster": "shop"},
                "http": {"listen": f":{self.http_ports['worker']}"},
                "suspicion": _PATIENT,
                "log": {"level": "error"},  # which failed connections it warns of depends on timing
            },
        }

    def evaluate(self, expression):
        """Let the program evaluate an expression. Does not wait."""
        self.running["worker"].stdin.write(f"{expression}\n".encode())
        self.running["worker"].stdin.flush()

    def stop(self, name, how=subprocess.Popen.terminate):
        """End a process, record its exit status, and wait until the others have noticed."""
        process = self.running.pop(name)
        how(process)
        self.statuses.append(f"{name} exit: {process.wait(DEADLINE_S)}")
        self.settle()

    def members(self, on="lb-1"):
        return {row["name"]: row for row in json.loads(self.get("/members", on) or "[]")}

    def wait(self, condition, what):
        def is_met():
            for name, process in self.running.items():
                assert process.poll() is None, f"{name} has ended: {self.read(f'{name}.err')}"
            return condition()

        wait_until(is_met, f"{what}; the logs are in {self.home}")

    def has_alerted(self, kind, name):
        alerts = [alert for alert in self.webhook.received if alert["event"] == kind]
        return any(host["name"] == name for alert in alerts for host in alert["machines"])

    def settle(self):
        """Wait until all nodes agree, and their consumers have received everything up to that moment.

        A user event serves as a marker: it passes through the same queues as the changes before it.
        """
        self.wait(self._do_nodes_agree, "the nodes to agree")
        if "lb-1" not in self.running:
            return
        for name, row in self.members().items():
            if row["status"] == "dead":
                self.wait(lambda name=name: self.has_alerted("lost", name), f"the alert about {name}")
        self._markers += 1
        marker = f"marker-{self._markers}"
        self._send_marker("lb-1", marker)
        self.wait(lambda: f"{marker} user" in self.read("hook.out"), "the hook")
        self.wait(lambda: any(marker in each.values() for each in self.collector.received), "the collector")
        if "worker" in self.running:
            self._send_marker("worker", marker)
            self.wait(lambda: f"{marker} {marker}" in self.read("worker.out"), "the program's events")

    def _send_marker(self, name, marker):
        with self.connect(name) as node:
            assert node.request(do="run", line=f"event {marker} {marker}")["ok"]

    def _do_nodes_agree(self):
        views = [
            {
                name: (row["status"], row["tags"], row.get("ill"))
                for name, row in self.members(on).items()
                if row["status"] not in ("dead", "left")
            }
            for on in self.running
        ]
        return all(view == views[0] and view.keys() == self.running.keys() for view in views)
