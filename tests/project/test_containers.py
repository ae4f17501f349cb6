"""Static checks of the Dockerfile and compose.yaml. `tests/outside/test_docker.py` runs them."""

import json
import re
from typing import Any

from tests.support.processes import ROOT

DOCKERFILE, COMPOSE = (ROOT / name for name in ("Dockerfile", "compose.yaml"))
NODES = [f"node{n}" for n in range(1, 6)]


def service(name: str, key: str) -> Any:
    """Return what compose.yaml says of a service in one line of JSON."""
    (section,) = re.findall(rf"^  {name}:\n((?:    .*\n)+)", COMPOSE.read_text(), re.MULTILINE)
    (text,) = re.findall(rf"^    {key}: (.*)$", section, re.MULTILINE)
    return json.loads(text)


def test_what_the_image_installs_is_pinned() -> None:
    files = re.findall(r"^COPY (requirements\S*) ", DOCKERFILE.read_text(), re.MULTILINE)
    assert files == ["requirements/node.txt", "requirements/dns.txt"]
    for file in files:
        lines = (ROOT / file).read_text().splitlines()
        wanted = [line.partition(";")[0] for line in lines if line and not line.startswith(("#", "-r "))]
        assert wanted and all(re.fullmatch(r"[\w.]+==[\w.]+", line) for line in wanted)


def test_each_service_has_its_own_addresses_and_data_and_is_scraped() -> None:
    text = COMPOSE.read_text()
    assert "\n  restart: unless-stopped\n" in text, "a node has to come back after a reboot"
    scraped = (ROOT / "config" / "collectors" / "compose.yml").read_text()
    for n, name in enumerate(NODES, 1):
        words = service(name, "command")
        assert words[words.index("--listen") + 1] == f"172.30.0.1{n}:5001"
        assert service(name, "volumes") == [f"{name}:/data"]
        assert f"gossip: {{ipv4_address: 172.30.0.1{n}, aliases: [{name}.gossip]}}" in text
        assert f"watch: {{ipv4_address: 172.30.1.1{n}}}" in text
        assert f"- 172.30.1.1{n}:5101\n" in scraped
