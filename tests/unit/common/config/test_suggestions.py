"""The hint for an unknown setting names the one that was meant, or none."""

import pytest

from gossip.common.config.loader import SETTINGS, ConfigError, load_settings
from gossip.common.config.reference import find_excerpt
from gossip.common.config.suggestions import suggest_keys


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("node.bind", "node.listen"),
        ("node.bind-address", "node.listen"),
        ("node.port", "node.listen"),
        ("gossip.bind_port", "node.listen"),
        ("http.bind", "http.listen"),
        ("dns.port", "dns.listen"),
        ("node.seeds", "node.join"),
        ("node.jion", "node.join"),
        ("node.advertise_addr", "node.advertise"),
        ("node.hostname", "node.name"),
        ("node.encrypt", "tls.secret"),
        ("node.log_level", "log.level"),
        ("cluster.name", "node.cluster"),
        ("health.interval_s", "health.every_s"),
        ("tls.cacert", "tls.ca"),
        ("tls.ca_file", "tls.ca"),
        ("tls.key_file", "tls.key"),
        ("tls.cafile", "tls.ca"),
        ("tls.certfile", "tls.cert"),
        ("tls.keyfile", "tls.key"),
        ("tls.kye", "tls.key"),
        ("hooks.accept", "hooks.accept_from"),
        ("node.data", "node.data_dir"),
        ("node.dir", "node.data_dir"),
        ("log.filename", "log.file"),
        ("gossip.allow_list", "gossip.allow"),
        ("node.listne", "node.listen"),
    ],
)
def test_the_loader_and_the_reference_give_the_same_hint(typed, meant):
    with pytest.raises(ConfigError, match=rf"did you mean {meant}\?"):
        load_settings(sets=[f"{typed}=1"])
    with pytest.raises(ValueError, match=rf"did you mean {meant}\?"):
        find_excerpt(typed)


@pytest.mark.parametrize("typed", ["node.zone", "node.role", "node.rack", "log.host", "http.password"])
def test_a_common_section_makes_no_setting_similar(typed):
    assert suggest_keys(typed, SETTINGS) == ""


def test_a_missing_letter_leads_to_the_setting():
    for key in SETTINGS:
        if len(key.partition(".")[2]) > 3 and not key.endswith("s"):
            assert suggest_keys(key[:-2] + key[-1], SETTINGS) == key
