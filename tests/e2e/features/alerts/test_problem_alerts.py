"""Real nodes announce a problem, and a sender on another node reports it."""

import json
import socket
import sys
from datetime import UTC, datetime, timedelta

import pytest

from tests.compat.released_version import PREVIOUS
from tests.support.application import Application
from tests.support.polling import wait_until
from tests.support.processes import HOST, LONG_TIMEOUTS, ROOT, Node, Process, free_ports, settings
from tests.support.tls import issue, write_chain, write_tls_files


def tls_options(directory, **dates):
    return list_options(write_tls_files(directory, **dates))


def list_options(files):
    return settings(**{f"tls__{key}": getattr(files, key) for key in ("mode", "cert", "key", "ca")})


@pytest.mark.parametrize("version", [Node, PREVIOUS])
def test_an_expiring_certificate_causes_an_alert_and_nothing_else(spawn, tmp_path, version):
    first, second = free_ports(2)
    hook = json.dumps(["member-update,member-unhealthy,member-healthy=true"])
    own = settings(notify__urls="exec:true", hooks__run=hook)
    sender = spawn(version, first, *own, *tls_options(tmp_path / "sender"), *LONG_TIMEOUTS)
    now = datetime.now(UTC)
    tls = tls_options(tmp_path / "web", not_before=now - timedelta(85), not_after=now + timedelta(5))
    web = spawn(Node, second, "--name", "web", "--join", sender.address, *tls, *LONG_TIMEOUTS)
    sender.wait_event("member_added")
    (alert,) = sender.wait_event("people_told")
    assert "web: the node's certificate is about to expire (valid until" in alert["text"]
    assert all(row["usable"] for row in json.loads(sender.ask("members --json")[0]))
    assert sum("expire" in line for line in web.ask("status")) == 1

    write_tls_files(tmp_path / "web")
    web.ask("reload")
    web.wait_event("problem_withdrawn", problem="gossipd:certificate_expiring")
    assert not sender.events("hook_finished", on="member-update")
    assert not sender.events("hook_finished", on="member-unhealthy")


class PromptlyAnnouncingNode(Node):
    """Announces a failing sink or receiver, or a refused reload, at once."""

    program = (
        sys.executable,
        "-c",
        f"import sys; sys.path.insert(0, {str(ROOT)!r}); import gossipd; "
        "from gossip.features.alerts import announcer, own_troubles; "
        "own_troubles._AFTER_S.update(log_sink=0, receiver=0, reload_refused=0); "
        "announcer._REDISCOVERY_S = 600; "  # however slowly the test runs
        "sys.exit(gossipd.run())",
    )


def test_a_reload_that_replaces_a_failing_sink_is_no_recovery(spawn, tmp_path):
    port, collector_port = free_ports(2)
    url = f"http://{HOST}:{collector_port}/"
    file = tmp_path / "my.toml"
    file.write_text(f'log.sinks = ["stderr", "{url}"]')
    own = settings(notify__problems="true", log__spool_dir="spool", log__ship_timeout_s=600)
    node = spawn(PromptlyAnnouncingNode, port, "--config", str(file), *own)
    node.wait_event("problem_announced")

    with socket.create_server((HOST, collector_port)):  # never answers, so the new sink has no result
        file.write_text(f'log.sinks = ["stderr", "{url}#level=info"]')
        node.ask("reload")
        assert json.loads(node.ask("status --json")[0])["failing_sinks"] == {}
        # A second announcement shows that the node has judged its problems since the reload.
        file.write_text("no TOML")
        node.ask("reload")
        node.wait_event("problem_announced", problem="gossipd:reload_refused")
        assert not node.events("problem_withdrawn")


@pytest.mark.parametrize("version", [Node, PREVIOUS])
def test_a_root_that_is_only_in_the_ca_file_causes_an_alert(spawn, tmp_path, version):
    root = issue("CN=Root", days=(-3000, 5))
    issuer = issue("CN=Issuer", root)
    chain = [issue("CN=node", issuer, is_ca=False), issuer]
    tls = list_options(write_chain(tmp_path / "tls", chain, [root]))
    first, second = free_ports(2)
    sender = spawn(version, first, *settings(notify__urls="exec:true"), *tls, *LONG_TIMEOUTS)
    web = spawn(Node, second, "--name", "web", "--join", sender.address, *tls, *LONG_TIMEOUTS)
    sender.wait_event("member_added")
    (alert,) = sender.wait_event("people_told")
    assert "the certificate of the CA Root is about to expire (the CA is valid until" in alert["text"]
    (warning,) = (line for line in web.ask("status") if "expire" in line)
    assert "CN=Root" in warning and "tls.ca" in warning

    write_chain(tmp_path / "tls", chain, [root, issue("CN=Root", key_of=root)])  # needs no reload
    web.wait_event("problem_withdrawn", problem="gossipd:certificate_expiring:Root")


def test_doctor_tries_the_fallback_check(spawn):
    shop = "{port_tag='http', fallback_check='http://{address}/'}"
    with Application() as app:
        node = spawn(Node, *free_ports(1), "--tag", f"http={app.server_port}", *settings(services__shop=shop))
        node.wait_event("control_opened")
        wait_until(lambda: app.paths)
        app.status = 400
        doctor = spawn(Process, "doctor", node.address)
        wait_until(lambda: doctor.popen.poll() is not None)  # lets the application answer
    assert doctor.wait_exit() == 1 and "HTTP 400" in doctor.stdout and "#name=HOST" in doctor.stdout


def test_a_deleted_webhook_is_reported_to_the_other_receiver_until_it_works(spawn):
    with Application() as pager:
        pager.status = 404
        urls = json.dumps(["exec:true", f"http://{HOST}:{pager.server_port}/KEY"])
        own = settings(notify__urls=urls, checks__shop="exec:false", health__startup_s=0)
        node = spawn(PromptlyAnnouncingNode, *free_ports(1), *own)
        _, alert = node.wait_event("people_told", 2)
        assert "is not getting alerts" in alert["text"] and "HTTP 404" in alert["text"]
        assert "KEY" not in node.log()
        pager.status = 200
        node.wait_event("problem_withdrawn")
