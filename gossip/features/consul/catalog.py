"""A node's members and services at one moment, in the JSON shapes of Consul's API.

Each member is a Consul node with the check `serfHealth`, which is critical once the member is dead. Each
instance has one more check, which passes if the selection rule returns the instance, unless the host itself
reports a failure or a drain. For the same reason, `serfHealth` passes beside an instance that a fallback
check lists. A presumed host may be alive or dead, so both its checks warn while it is listed: Traefik goes
on using such an instance, and `?passing` returns it.

Methods that take an `index` put it into the `ModifyIndex` of each object.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, Final
from uuid import NAMESPACE_URL, uuid5

from gossip.common.presentation.service_report import InstanceReport, report_service
from gossip.common.util.slices import in_slices
from gossip.core.views.models import MemberView
from gossip.core.views.selection import is_in_catalog, is_present
from gossip.server.directory import ALL_HOSTS, ALL_SERVICES, Directory, Index, Topic
from gossip.version import __version__

_SERF_ALIVE: Final = 1

type Json = dict[str, Any]


class Catalog:
    """Answers about the hosts of one topic, as a directory has them now. Methods may yield."""

    def __init__(self, directory: Directory, topic: Topic) -> None:
        def list_hosts(wanted: Topic) -> list[MemberView]:
            # Clients identify a node by its address, which for a displaced host is another's.
            return [view for view in directory.list_hosts(wanted) if not (view.displaced or view.is_banned)]

        services = directory.settings.services
        self._policy = directory.policy
        self.datacenter = directory.settings.http.datacenter
        self.hosts = [] if topic == ALL_SERVICES else list_hosts(topic)  # the list of services names no host
        self._by_address = {view.address: view for view in self.hosts}
        self._unique_names = {view.name for view in self.hosts if directory.has_unique_name(view)}
        self._consul_tags = {name: table.get("consul_tags", ()) for name, table in services.items()}
        self._by_service = {
            name: list_hosts((Index.SERVICE, name)) for name in services if topic == ALL_HOSTS
        }

    def list_services(self) -> Mapping[str, Sequence[str]]:
        """Answer /v1/catalog/services. A service is listed even while it has no instance."""
        return dict(sorted(self._consul_tags.items()))

    def list_nodes(self, index: int) -> list[Json]:
        """Answer /v1/catalog/nodes."""
        return [self._build_node(view, index) for view in in_slices(self.hosts) if is_in_catalog(view)]

    def list_instances(self, name: str, tags: Collection[str], index: int) -> list[Json]:
        """Answer /v1/catalog/service/NAME, which, as in Consul, disregards health."""
        rows = []
        for instance in self._find_instances(name, tags):
            node = self._build_node(self._by_address[instance.member], index)
            node["NodeMeta"] = node.pop("Meta")
            service = self._build_service(name, instance)
            service["Name"] = service.pop("Service")
            rows.append(node | {"ServiceKind": ""} | {f"Service{key}": each for key, each in service.items()})
        return rows

    def list_health(self, name: str, tags: Collection[str], index: int, *, only_passing: bool) -> list[Json]:
        """Answer /v1/health/service/NAME."""
        return [
            {
                "Node": self._build_node(self._by_address[each.member], index),
                "Service": self._build_service(name, each) | _index_fields(index),
                "Checks": [
                    self._build_node_check(self._by_address[each.member], index, each),
                    self._build_instance_check(name, each, index),
                ],
            }
            for each in self._find_instances(name, tags)
            if _judge_instance(each) != "critical" or not only_passing
        ]

    def list_checks(self, index: int) -> list[Json]:
        """Answer /v1/health/state/any."""
        checks = [self._build_node_check(view, index) for view in in_slices(self.hosts)]
        for name in self.list_services():
            checks += [self._build_instance_check(name, each, index) for each in self._find_instances(name)]
        return checks

    def describe_agent(self) -> Json:
        """Answer /v1/agent/self for the only host, without the parts that describe Consul's internals."""
        (own,) = self.hosts
        name = self._name_node(own)
        host, port = own.entry.address
        return {
            "Config": {
                "Datacenter": self.datacenter,
                "NodeName": name,
                "NodeID": _identify_node(own),
                "Revision": "",
                "Server": False,
                "Version": __version__,
            },
            "Member": {"Name": name, "Addr": host, "Port": port, "Tags": own.tags, "Status": _SERF_ALIVE},
            "Meta": own.tags,
        }

    def _find_instances(self, name: str, tags: Collection[str] = ()) -> Iterator[InstanceReport]:
        """Yield a service's instances, or none if it is unknown or lacks one of these Consul tags."""
        service = self._policy.find_service(name)
        own_tags = {tag.lower() for tag in self._consul_tags.get(name, ())}  # Consul ignores their case
        if service is None or not own_tags.issuperset(tag.lower() for tag in tags):
            return
        hosts = self._by_service.get(name, self.hosts)
        yield from in_slices(report_service(service, hosts, self._policy).instances)

    def _name_node(self, view: MemberView) -> str:
        """Return a member's name, or its address unless the name is unique, which Consul's clients assume."""
        return view.name if view.name and view.name in self._unique_names else view.address

    def _build_node(self, view: MemberView, index: int) -> Json:
        host = view.entry.address.host
        return {
            "ID": _identify_node(view),
            "Node": self._name_node(view),
            "Address": host,
            "Datacenter": self.datacenter,
            "TaggedAddresses": dict.fromkeys(["lan", "wan", *_list_address_tags(view)], host),
            "Meta": view.tags,
            **_index_fields(index),
        }

    def _build_service(self, name: str, instance: InstanceReport) -> Json:
        view = self._by_address[instance.member]
        endpoint = {"Address": view.entry.address.host, "Port": instance.port}
        return {
            "ID": _identify_instance(name, instance),
            "Service": name,
            "Tags": self._consul_tags.get(name, ()),  # never a member's: they configure Traefik's routes
            **endpoint,
            "TaggedAddresses": dict.fromkeys(_list_address_tags(view), endpoint),
            "Meta": view.tags,
            "Weights": {"Passing": 1, "Warning": 1},
            "EnableTagOverride": False,
            "Proxy": {"MeshGateway": {}, "Expose": {}},
            "Connect": {},
        }

    def _build_node_check(self, view: MemberView, index: int, instance: InstanceReport | None = None) -> Json:
        """Return the check of a host, on its own or beside one instance."""
        if is_present(view) and not view.presumed:
            status, output = "passing", "alive"
        elif view.fallback and (instance is None or instance.is_fallback):
            status, output = "passing", f"{view.status}, but a fallback check passes"
        elif view.presumed and (instance is None or instance.is_listed):
            status, output = "warning", "dead, but this node has lost all its peers"
        else:
            status, output = "critical", view.status
        return {
            "Node": self._name_node(view),
            "CheckID": "serfHealth",
            "Name": "Serf Health Status",
            "Status": status,
            "Notes": "",
            "Output": output,
            "ServiceID": "",
            "ServiceName": "",
            "ServiceTags": (),
            "Type": "",
            "Definition": {},
            **_index_fields(index),
        }

    def _build_instance_check(self, name: str, instance: InstanceReport, index: int) -> Json:
        """Return the check of an instance. It names the address, so that a client that watches only the
        checks, as Traefik does, notices a new port.
        """
        service_id = _identify_instance(name, instance)
        return self._build_node_check(self._by_address[instance.member], index) | {
            "CheckID": f"service:{service_id}",
            "Name": f"Service '{name}' check",
            "Status": _judge_instance(instance),
            "Output": ": ".join(filter(None, [instance.address, instance.health, instance.reason])),
            "ServiceID": service_id,
            "ServiceName": name,
            "ServiceTags": self._consul_tags.get(name, ()),
        }


def _judge_instance(instance: InstanceReport) -> str:
    """Return the status of an instance's check."""
    if not instance.is_listed or instance.is_impaired:
        return "critical"
    return "warning" if instance.health == "dead" and not instance.is_fallback else "passing"


def _identify_node(view: MemberView) -> str:
    """Return a UUID that every node derives alike from a member's gossip address."""
    return str(uuid5(NAMESPACE_URL, f"gossipd://{view.address}"))


def _identify_instance(name: str, instance: InstanceReport) -> str:
    return f"{name}:{instance.port_tag}" if instance.port_tag else name


def _list_address_tags(view: MemberView) -> list[str]:
    family = "ipv6" if view.entry.address.is_ipv6 else "ipv4"
    return [f"lan_{family}", f"wan_{family}"]


def _index_fields(index: int) -> Json:
    return {"CreateIndex": 1, "ModifyIndex": index}
