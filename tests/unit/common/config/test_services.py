"""The settings of named services."""

import pytest

from gossip.common.config.checks import parse_fallback_check
from gossip.common.config.loader import load_settings
from gossip.core.redaction import format_setting
from gossip.core.wire.address import Address
from gossip.server.requirements import find_runtime_faults
from tests.support.config_helpers import error_of


def test_the_keys_of_a_service_may_come_from_several_sources(tmp_path, monkeypatch):
    monkeypatch.setenv("ZONE", "eu")
    path = tmp_path / "a.toml"
    path.write_text(
        '[services]\nold = {port_tag = "x"}\n[services.shop]\ntags = {zone = "${ZONE}", version = 1.10}'
    )
    sets = ["services.shop.port_tag=http,http2", "services.shop.fail_open=no", "services.old="]
    (table,) = load_settings(str(path), sets).services.values()
    assert table == {
        "tags": {"zone": "eu", "version": "1.10"},
        "port_tag": ("http", "http2"),
        "fail_open": False,
    }
    assert format_setting(table) == "tags={zone=eu,version=1.10},port_tag=[http,http2],fail_open=false"


@pytest.mark.parametrize(
    ("value", "problem"),
    [
        ("Shop.port_tag=http", "lower-case letters"),
        ("shop=web", "expected a table with tags or port_tag"),
        ("shop={}", "expected a table with tags or port_tag"),
        ("shop.fail_open=true", "expected a table with tags or port_tag"),
        ("shop={port=80}", 'unknown key "port"; expected one of tags, port_tag'),
        ("shop.port=80", "one of the keys tags, port_tag"),
        ("shop={port_tag='http',certified=true}", "certified applies only to them"),
        ("shop.tags.role=web", "all tags at once"),
        ("shop.tags=web", "tags: expected a table"),
        ("shop={port_tag='8080'}", "not a port"),
        ("shop.port_tag=8080", "not a port"),
        ("shop.port_tag=http,http", "each tag once"),
        ("shop={port_tag=''}", "expected the name of a tag"),
        ("shop={port_tag='http', fail_open=2}", "fail_open: expected true, false or"),
        ("shop={tags={role='web'}, fallback_check='tcp://{address}'}", "expected port_tag too"),
        ("shop.fallback_check=exec:curl {address}", "a program belongs under [checks]"),
        ("shop.fallback_check=http://127.0.0.1/health", "write {address} once"),
        ("shop.fallback_check=http://proxy/{address}", "in place of the host and port"),
        ("shop.fallback_check=http://{address}@proxy/", "in place of the host and port"),
        ("shop.fallback_check=http://{address}.example.org/", "in place of the host and port"),
        ("shop.fallback_check=http://{address}:81/", "in place of the host and port"),
        ("shop.fallback_check=http://{host}/", "{host}:PORT for another port"),
        ("shop.fallback_check=http://{host}:81@proxy/", "in place of the host and port"),
        ("shop.fallback_check=http://{host}:81/{address}", "write {address} once"),
        ("shop.fallback_check=http://{host}:81/#name={host}", "write {address} once"),
        ("shop.fallback_check=tcp://{host}:0", "from 1 to 65535"),
        ("shop.fallback_check=tcp://{host}:65536", "from 1 to 65535"),
        ("shop.fallback_check=tcp://{address}/health", "or tcp://{address}"),
        ("shop.fallback_check=http://{address}/#verify=false", 'http has no option "verify"'),
    ],
)
def test_a_mistake_is_explained(value, problem):
    assert problem in error_of(sets=[f"services.{value}"])


def test_a_fallback_check_has_the_options_and_variables_of_a_health_check(tmp_path, monkeypatch):
    monkeypatch.setenv("SHOP", "open&sesame")
    path = tmp_path / "a.toml"
    url = "https://{address}/health#header=X-Shop:${SHOP}&ca=missing.pem"
    path.write_text(f'[services.shop]\nport_tag = "http"\nfallback_check = "{url}"')
    settings = load_settings(str(path))
    check = parse_fallback_check(settings.services["shop"]["fallback_check"], Address("fd00::1", 8443))
    assert (check.target, check.headers) == ("https://[fd00::1]:8443/health", (("X-Shop", "open&sesame"),))
    assert "sesame" not in format_setting(settings.services["shop"])
    (fault,) = find_runtime_faults(settings)
    assert fault.startswith("services.shop.fallback_check, option ca")


def test_a_fallback_check_may_use_another_port_of_an_ipv6_host():
    check = parse_fallback_check("http://{host}:8008/primary", Address("fd00::1", 5432))
    assert check.target == "http://[fd00::1]:8008/primary"
