"""The URI names of a binding, and which records it permits."""

import pytest

from gossip.core.wire.binding import UNBOUND, Binding, parse_binding

WEB = Binding("web-7", {"role": "web", "pool": "", "my-tier": "1"})
TAGS = {"role": "web", "my-tier": "1"}


def test_the_uris_and_the_digest_are_those_of_the_specification():
    binding = Binding("web-7", {"role": "web", "pool": ""})
    assert binding.uris == ["gossipd://name/web-7", "gossipd://tag/pool=", "gossipd://tag/role=web"]
    assert binding.digest == b"5b1054f10d17312b"


@pytest.mark.parametrize("binding", [UNBOUND, WEB, Binding("Zürich 1/a", {"a b&c": "x=y,z?#%", "名": "-"})])
def test_a_binding_survives_its_uris(binding):
    assert parse_binding(["spiffe://example.org/web", *binding.uris]) == binding


@pytest.mark.parametrize(
    "uris",
    [
        ["gossipd://tags/role=web"],
        ["gossipd://tag/role"],
        ["GOSSIPD:name/web"],
        ["gossipd://name/"],
        ["gossipd://name/%20"],
        ["gossipd://name/" + "x" * 65],
        ["gossipd://tag/gossipd.since=1"],
        ["gossipd://tag/role=web", "gossipd://tag/role="],
        ["gossipd://name/a", "gossipd://name/b"],
    ],
)
def test_a_mistyped_uri_is_an_error_and_leaves_nothing_free(uris):
    with pytest.raises(ValueError, match=r"(?i)^gossipd:"):
        parse_binding(uris)


def test_other_tags_stay_free():
    assert WEB.permits("web-7", TAGS | {"version": "2", "roles": "db"})
    assert Binding(tags={"role": "web"}).permits("any name", TAGS)


@pytest.mark.parametrize(
    "changes",
    [
        {"role": "db"},
        {"role": "Web"},
        {"pool": "a"},
        {"Role": "db"},  # DNS ignores case
        {"POOL": "a"},
        {"my_tier": "2"},  # the same Prometheus label
        {"my-t\u0131er": "2"},  # the same environment variable
    ],
)
def test_a_bound_tag_has_no_other_value_under_any_spelling(changes):
    assert not WEB.permits("web-7", TAGS | changes)
    assert "contradicts this node's certificate" in WEB.explain_conflict("", changes)
    assert WEB.apply(changes | {"free": "1"}) == TAGS | {"free": "1"}


def test_a_record_needs_the_bound_values_but_the_settings_do_not():
    assert not WEB.permits("", TAGS) and not WEB.permits("web-7", {"role": "web"})
    assert WEB.explain_conflict("", {}) is None
    assert "binds web-7" in WEB.explain_conflict("db-1", {})
    assert "at most 512 bytes" in WEB.explain_conflict("", {"long": "x" * 500})
