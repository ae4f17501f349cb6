"""Alerts delivered through real programs: ntfy with its default limits, and apprise."""

import json
import re
import subprocess
import threading
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from gossip.common.config.receivers import parse_receiver
from gossip.features.alerts.delivery import send_alert
from gossip.features.alerts.formatting import AlertMessage
from tests.outside.programs import conda, debian
from tests.support.polling import wait_until
from tests.support.processes import GOSSIPD, HOST, HeadlessNode, Spawn, environment, free_ports, settings
from tests.support.tls import named_ca

TEXT_BYTES = 4096  # longer messages become files, where these are allowed
MACHINES, SERVICES = 7, 6


class Ntfy:
    """An ntfy server that allows a burst of three requests, and then one per second."""

    def __init__(self, folder: Path) -> None:
        port, secure = free_ports(2)
        self.url, self.secure_url = f"http://{HOST}:{port}", f"https://localhost:{secure}"
        self.ca, pem, config = folder / "ca.pem", folder / "site.pem", folder / "server.yml"
        named_ca("Ours").cert_pem.write_to_path(self.ca)
        named_ca("Ours").issue_cert("localhost").private_key_and_cert_chain_pem.write_to_path(pem)
        config.write_text(
            f'listen-http: "{HOST}:{port}"\nlisten-https: "{HOST}:{secure}"\n'
            f'key-file: "{pem}"\ncert-file: "{pem}"\n'
            "visitor-request-limit-burst: 3\n"
            'visitor-request-limit-replenish: "1s"\n'
        )
        self._log = folder / "ntfy.log"
        with self._log.open("wb") as out:
            command = [conda("ntfy", "ntfy"), "serve", "--config", config]
            self.popen = subprocess.Popen(command, stdout=out, stderr=out)
        wait_until(self._is_ready, lambda: self._log.read_text()[-3000:])

    def _is_ready(self) -> bool:
        with suppress(OSError), urllib.request.urlopen(f"{self.url}/v1/health", timeout=5) as answer:
            return bool(json.load(answer)["healthy"])
        return False

    def listen(self, topic: str) -> list[dict[str, Any]]:
        """Subscribe to a topic with one request, and return a list to which its messages are appended."""
        heard: list[dict[str, Any]] = []

        def read() -> None:
            with suppress(OSError), urllib.request.urlopen(f"{self.url}/{topic}/json?since=all") as answer:
                heard.extend(found for line in answer if (found := json.loads(line))["event"] == "message")

        threading.Thread(target=read, daemon=True).start()
        return heard


@pytest.fixture
def ntfy(tmp_path: Path) -> Iterator[Ntfy]:
    server = Ntfy(tmp_path)
    yield server
    server.popen.terminate()
    server.popen.wait(60)


def test_ntfy_refuses_what_is_too_long(ntfy: Ntfy) -> None:
    """A server that takes everything would prove nothing."""
    for size, is_taken in ((TEXT_BYTES - 1, True), (TEXT_BYTES + 1, False)):
        try:
            urllib.request.urlopen(f"{ntfy.url}/topic", b"x" * size, timeout=30).close()
        except urllib.error.HTTPError as error:
            assert not is_taken and error.code == 400
        else:
            assert is_taken


def test_ntfy_delivers_a_death_and_dozens_of_failing_services(
    ntfy: Ntfy, spawn: Spawn, tmp_path: Path
) -> None:
    """All services fail at once, as after the loss of a database; their sentences have over 4,096 bytes."""
    phone = settings(notify__urls=f"ntfy+{ntfy.url}/topic", suspicion__refused_s=0)
    ports = free_ports(MACHINES + 2)
    broken = tmp_path / "broken"
    check = f"exec:sh -c 'test ! -e {broken} || {{ echo x; exit 1; }}'"
    nodes = [spawn(HeadlessNode, ports[0], "--name", "watcher", *phone)]
    for nth, port in enumerate(ports[1:]):
        services = range(SERVICES if nth < MACHINES else 0)
        more = settings(**{f"checks__{nth}{service}": check for service in services}, health__every_s=2)
        name = f"web-{nth}-{'ü' * 50}"
        nodes.append(spawn(HeadlessNode, port, "--join", f"{HOST}:{ports[0]}", "--name", name, *more))
    for node in nodes[1:]:
        nodes[0].wait_event("member_added", member=node.address)
    heard = ntfy.listen("topic")
    nodes[-1].kill()
    wait_until(lambda: len(heard) > 0, lambda: nodes[0].log()[-3000:])
    assert re.fullmatch(
        rf"gossipd on web-{MACHINES}-ü+…ü+ \(.*\) has been dead since .*\.", heard[0]["message"]
    )
    assert heard[0]["priority"] == 5
    broken.touch()
    wait_until(lambda: len(heard) > 1, lambda: nodes[0].log()[-3000:])
    text, places = re.subn(rf" \({HOST}:\d+\)", "", heard[1]["message"])
    *told, rest = re.split(r"(?<=x\.) ", text)
    assert places == len({re.search(r"web-\d", each)[0] for each in told})
    assert all(
        re.fullmatch(r"Health check \d\d has been failing on web-\d-ü+…ü+ since \d\d:\d\d UTC: x\.", each)
        for each in told
    )
    assert rest == f"{MACHINES * SERVICES - len(told)} more health checks are failing."


def test_rate_limited_alerts_arrive_later(ntfy: Ntfy, tmp_path: Path) -> None:
    urls = json.dumps([f"ntfy+{ntfy.url}/topic{nth}" for nth in range(6)])
    command = [*GOSSIPD, "notify", "--test", "--set", f"notify.urls={urls}"]
    done = subprocess.run(command, env=environment(tmp_path), capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "") and done.stdout.count("delivered") == 6


@pytest.mark.usefixtures("remote_loopback")
def test_a_message_goes_through_a_proxy(ntfy: Ntfy, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (port,) = free_ports(1)
    config, log = tmp_path / "tinyproxy.conf", tmp_path / "tinyproxy.log"
    config.write_text(f'Listen {HOST}\nPort {port}\nLogFile "{log}"\nBasicAuth me pass\n')
    proxy = subprocess.Popen([debian("tinyproxy", "tinyproxy-bin"), "-d", "-c", config])
    try:
        wait_until(lambda: log.exists() and "Starting main loop" in log.read_text(), "the proxy")
        monkeypatch.setenv("https_proxy", f"http://me:pass@{HOST}:{port}")
        monkeypatch.setenv("no_proxy", "")
        monkeypatch.setenv("SSL_CERT_FILE", str(ntfy.ca))
        send_alert(parse_receiver(f"ntfy+{ntfy.secure_url}/topic"), lambda: AlertMessage("web-1 is down", {}))
    finally:
        proxy.terminate()
        proxy.wait(60)
    place = ntfy.secure_url.removeprefix("https://")
    assert f"CONNECT {place} HTTP/1.1" in log.read_text()
    assert "Established connection to host" in log.read_text()


def test_apprise_reads_a_message_to_its_end(ntfy: Ntfy, tmp_path: Path) -> None:
    apprise = conda("apprise", "apprise")
    program = f"exec:{apprise} ntfy://{ntfy.url.removeprefix('http://')}/topic"
    command = [*GOSSIPD, "notify", "--test", "--name", "Küche", "--set", f"notify.urls={program}"]
    done = subprocess.run(command, env=environment(tmp_path), capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout
    heard = ntfy.listen("topic")
    wait_until(lambda: len(heard) > 0, "the message")
    assert heard[0]["message"] == "Test alert from gossipd on Küche. No action is needed."
