"""config/kubernetes.yaml: it fits the published schema, and its pods become and stay one cluster."""

import socket
from collections.abc import Iterator

import kubernetes_validate
import pytest

from gossip.server.net.server import open_listening_socket, parse_listen_address
from tests.support.hosts.network import find_skip_reason
from tests.support.pods import USER, Pod, Pods, container, documents, pods
from tests.support.polling import wait_until


@pytest.fixture
def cluster() -> Iterator[Pods]:
    if reason := find_skip_reason():
        pytest.skip(reason)
    with pods() as made:
        yield made


def wait_ready(*running: Pod) -> None:
    def said() -> list[str]:
        return [pod.probe("readinessProbe") for pod in running]

    wait_until(
        lambda: said() == ["ready"] * len(running), lambda: f"{said()}\n{running[-1].log.read_text()[-2000:]}"
    )


@pytest.mark.parametrize("version", ["1.27", kubernetes_validate.latest_version()])
def test_it_fits_the_schema_of_kubernetes(version: str) -> None:
    found = documents()
    assert found.keys() == {"Service", "StatefulSet"}
    for each in found.values():
        kubernetes_validate.validate(each, version, strict=True)


def test_its_parts_name_each_other() -> None:
    service, nodes = documents()["Service"], documents()["StatefulSet"]["spec"]
    pod = nodes["template"]
    assert service["metadata"]["name"] == nodes["serviceName"]
    assert service["spec"]["selector"] == nodes["selector"]["matchLabels"] == pod["metadata"]["labels"]
    assert f"--join={nodes['serviceName']}:5001" in container()["args"]
    volumes = {each["name"] for each in pod["spec"]["volumes"]}
    volumes |= {each["metadata"]["name"] for each in nodes["volumeClaimTemplates"]}
    assert {each["name"] for each in container()["volumeMounts"]} == volumes


def test_the_probes_reach_a_pod_of_either_ip_version() -> None:
    (listen,) = (each.rpartition("=")[2] for each in container()["args"] if "http.listen" in each)
    with open_listening_socket(parse_listen_address(listen)[0], 0, 2) as server:
        for ip in ("127.0.0.1", "::1"):
            with socket.create_connection((ip, server.getsockname()[1])) as probe:
                assert probe.getpeername()[0] == ip


def test_pods_find_each_other_and_stay_the_same_at_other_addresses(cluster: Pods) -> None:
    running = cluster.start("gossipd-0", "gossipd-1", "gossipd-2")
    for pod in running:  # the service has no name yet
        wait_until(lambda pod=pod: "not known" in pod.probe("readinessProbe"), pod.log.read_text)
        assert pod.probe("livenessProbe") == "ok"
        assert f"/dev/shm/gossipd-{USER}/" in pod.log.read_text(), "as another user, without /tmp"
    cluster.publish(*running)
    wait_ready(*running)

    first, stopped, killed = running
    wait_until(lambda: len(first.members()) == 3, lambda: f"{first.members()}")
    stopped.host.stop()
    killed.host.kill()
    back = cluster.start(stopped.name, killed.name)  # the name still leads to where they were
    wait_ready(first, *back)
    now = {pod.address: "ok" for pod in (first, *back)}
    now |= {stopped.address: "left", killed.address: "left"}
    wait_until(lambda: first.members() == now, lambda: f"{first.members()}")


def test_a_single_pod_is_ready_without_others(cluster: Pods) -> None:
    (alone,) = cluster.start("gossipd-0")
    cluster.publish(alone)
    wait_ready(alone)
