"""`install --secret` over ssh: a host with a pass never gets the secret, or a pass for others."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from gossip.cli.main import main
from gossip.common.config.secret_file import format_secrets, generate_secret
from gossip.core.wire.binding import UNBOUND, Binding
from gossip.ops.deploy import bootstrap, install_command
from gossip.ops.deploy.fleet import Fleet
from gossip.ops.deploy.secret_passes import HostPass
from gossip.server.net.tls.secret import issue_pass
from tests.support.deploy.forged_passes import FORGERIES, OWN_IP

OLD, NEW = generate_secret(1), generate_secret(2)


class FakeSession:
    """A fake `BootstrapSession` with a real secret file. `received` is what `install` sent for it."""

    def __init__(self, file: Path) -> None:
        self.file = file
        self.received: str | None = None
        self.report: dict[str, Any] = {}
        self.facts = SimpleNamespace(
            ip=OWN_IP,
            suffix="",
            programs={"there": "same"},
            is_running=False,
            is_unsecured=False,
            is_unfinished=False,
        )

    def request(self, new_secret: str, over: str) -> dict[str, Any]:
        return bootstrap.update_secret(new_secret, over)

    def use_program(self, program: str) -> None:
        pass

    def run_program(self, args: object, secret: str, *_: object) -> None:
        self.received = secret

    def close(self) -> None:
        pass


@pytest.fixture
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeSession:
    """The host behind every destination. The operator's file `secret` holds NEW."""
    monkeypatch.chdir(tmp_path)
    Path("secret").write_text(format_secrets([NEW]))
    session = FakeSession(tmp_path / "installed")
    monkeypatch.setattr(bootstrap, "find_secret_file", lambda: str(session.file))
    monkeypatch.setattr(install_command, "program_fingerprint", lambda suffix: "same")
    monkeypatch.setattr(Fleet, "connect", lambda *_: session)
    return session


def install(*args: str) -> int:
    return main(["install", "--secret", "secret", *args])


@pytest.mark.parametrize("installed", [None, format_secrets([OLD]), "damaged"])
def test_host_without_a_pass_gets_the_secret(host: FakeSession, installed: str | None) -> None:
    if installed is not None:
        host.file.write_text(installed)
    assert install(OWN_IP) == 0
    assert host.received == format_secrets([NEW])


@pytest.mark.parametrize(
    ("address", "args"),
    [
        (OWN_IP, [f"root@{OWN_IP}"]),
        ("127.0.0.1", ["root@localhost"]),
        ("fd00::7", ["root@fd00::7"]),
        (OWN_IP, ["10.9.9.9", "--listen", f"{OWN_IP}:5001"]),
        (OWN_IP, ["10.9.9.9", "--set", f"node.advertise={OWN_IP}:5001"]),
    ],
)
def test_locked_out_host_gets_a_new_pass_for_an_address_that_the_operator_names(
    host: FakeSession, address: str, args: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    host.file.write_text(issue_pass([address], [OLD]))
    assert install(*args) == 0
    renewed = HostPass.parse(host.received or "")
    assert renewed.is_signed_with([NEW]) and renewed.addresses == (address,)
    assert f"gets a new pass for {address} instead of the secret" in capsys.readouterr().out


def test_unverifiable_pass_for_other_addresses_is_not_renewed(
    host: FakeSession, capsys: pytest.CaptureFixture[str]
) -> None:
    host.file.write_text(issue_pass([OWN_IP, "10.0.0.5"], [OLD]))
    assert (install(OWN_IP), host.received) == (1, None)
    assert "run `gossipd pass ADDRESS --secret secret > host.pass`" in capsys.readouterr().out


def test_verified_pass_is_kept_or_renewed_for_all_its_addresses(host: FakeSession) -> None:
    host.file.write_text(issue_pass(["10.0.0.7", "web-7"], [NEW]))
    assert (install(OWN_IP), host.received) == (0, host.file.read_text())
    Path("secret").write_text(format_secrets([NEW, generate_secret(3)]))
    assert install(OWN_IP) == 0
    renewed = HostPass.parse(host.received or "")
    assert renewed.addresses == ("10.0.0.7", "web-7")
    assert [name.number for name in renewed.secrets] == [2, 3]


@pytest.mark.parametrize("forgery", FORGERIES)
def test_host_with_a_forged_pass_gets_nothing(host: FakeSession, forgery: str) -> None:
    host.file.write_text(FORGERIES[forgery](NEW))
    assert (install(OWN_IP), host.received) == (1, None)


WEB = Binding("web-7", {"role": "web", "pool": ""})
BIND_WEB = ["pass", OWN_IP, "--secret", "secret", "--name", "web-7", "--tag", "role=web", "--tag", "pool="]


def test_pass_binds_its_options_and_warns_of_earlier_passes(host, capsys) -> None:
    assert main(BIND_WEB[:4]) == 0
    assert capsys.readouterr().err == "" and not Path("secret.bindings").exists()
    assert main(BIND_WEB) == 0
    out, err = capsys.readouterr()
    assert HostPass.parse(out).binding == WEB
    assert "stays valid until the secret is rotated" in err


@pytest.mark.parametrize(
    "options",
    [
        ["--name="],
        ["--tag=role"],
        ["--tag=a=1", "--tag=a=2"],
        ["--tag=gossipd.ill="],
        ["--tag=a=" + "x" * 600],
    ],
)
def test_pass_refuses_a_binding_that_no_node_could_use(host, capsys, options) -> None:
    assert main([*BIND_WEB[:4], *options]) == 2
    assert capsys.readouterr().out == ""


@pytest.mark.parametrize("signer", [OLD, NEW])
def test_a_renewed_pass_keeps_its_binding(host: FakeSession, signer) -> None:
    assert main(BIND_WEB) == 0
    Path("secret").write_text(format_secrets([NEW, generate_secret(3)]))
    host.file.write_text(issue_pass([OWN_IP], [signer], binding=WEB))
    assert install(OWN_IP) == 0
    renewed = HostPass.parse(host.received or "")
    assert renewed.is_signed_with([NEW]) and renewed.binding == WEB


@pytest.mark.parametrize("signer", [None, OLD, NEW])
@pytest.mark.parametrize("binding", [UNBOUND, Binding("web-7", {"role": "db", "pool": ""})])
def test_a_host_gains_nothing_by_deleting_or_swapping_its_pass(host, capsys, signer, binding) -> None:
    assert main(BIND_WEB) == 0
    if signer is not None:
        host.file.write_text(issue_pass([OWN_IP], [signer], binding=binding))
    assert (install(OWN_IP), host.received) == (1, None)
    assert f"the latest pass for {OWN_IP} binds the name web-7" in capsys.readouterr().out
    assert main(BIND_WEB[:4]) == 0  # the operator lifts the binding
    host.file.write_text(issue_pass([OWN_IP], [OLD]))
    assert install(OWN_IP) == 0


def test_a_binding_that_nothing_confirms_is_not_signed(host: FakeSession) -> None:
    host.file.write_text(issue_pass([OWN_IP], [OLD], binding=WEB))
    assert (install(OWN_IP), host.received) == (1, None)


def test_host_with_an_unreadable_file_gets_nothing(host: FakeSession) -> None:
    host.file.write_bytes(b"\xff" + issue_pass([OWN_IP], [NEW]).encode())
    assert (install(OWN_IP), host.received) == (1, None)
