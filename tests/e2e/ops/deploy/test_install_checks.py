"""`install` tests a new credential against real nodes. The host's files are in a temporary directory."""

import pytest

from gossip.common.config.secret_file import format_secrets, generate_secret
from gossip.server.net.tls.secret import issue_pass
from tests.support import launch
from tests.support.hosts.network import find_skip_reason
from tests.support.processes import GOSSIPD, HOST, LONG_TIMEOUTS, HeadlessNode, free_ports

# In a mount namespace, the directories etc, run and lib stand in for those of the host.
AS_HOST = """
cp /etc/passwd /etc/group etc
mount --bind etc /etc; mount --rbind run /run; mount --bind lib /var/lib
exec "$@"
"""


@pytest.fixture
def start_node(spawn, tmp_path):
    if reason := find_skip_reason():
        pytest.skip(reason)
    for name in ("etc", "run", "lib"):
        (tmp_path / name / "gossipd").mkdir(0o700, parents=True)
    old = generate_secret()
    (tmp_path / "old").write_text(format_secrets([old]))
    (tmp_path / "old.pass").write_text(issue_pass([HOST], [old]))
    (tmp_path / "current").write_text(format_secrets([generate_secret(2)]))
    (tmp_path / "foreign").write_text(format_secrets([generate_secret()]))

    def start(secret, *args):
        node = spawn(
            HeadlessNode, free_ports(1)[0], "--secret", str(tmp_path / secret), *LONG_TIMEOUTS, *args
        )
        node.wait_event("listener_started")
        return node

    return start


def start_service(start_node, home, secret, seeds):
    node = start_node(secret, "--join", seeds[0], "--set", "control.socket=run/gossipd/control.sock")
    node.wait_event("member_added")
    (home / "etc/gossipd/cluster.secret").write_text((home / secret).read_text())
    (home / "etc/gossipd/gossipd.toml").write_text(
        f'[node]\nlisten = "{node.address}"\njoin = {seeds}\n[tls]\nsecret = "/etc/gossipd/cluster.secret"\n'
    )
    return node


def plan_install(home, *args):
    namespace = ("unshare", "--map-root-user", "--mount", "sh", "-ec", AS_HOST, "sh")
    result = launch.run([*namespace, *GOSSIPD, "install", "--dry-run", *args], cwd=home)
    return result.stdout + result.stderr


def test_a_locked_out_seed_cannot_vouch_for_a_revoked_pass(start_node, tmp_path):
    member = start_node("current")
    locked_out = start_node("old")
    host = start_service(start_node, tmp_path, "current", [member.address, locked_out.address])
    refusal = f"does not work with {member.address}"
    assert refusal in plan_install(tmp_path, "--secret", "old.pass", "--join", locked_out.address)
    host.stop()
    assert refusal in plan_install(tmp_path, "--secret", "old.pass")
    member.stop()
    assert "already has a later secret" in plan_install(tmp_path, "--secret", "old.pass")


@pytest.mark.parametrize("installed", ["old", "current"])
def test_a_move_asks_only_the_new_cluster(start_node, tmp_path, installed):
    host = start_service(start_node, tmp_path, installed, [start_node(installed).address])
    seed = start_node("foreign")
    assert "move this node to another cluster with --join" in plan_install(tmp_path, "--secret", "foreign")
    for node in (host, seed):
        plan = plan_install(tmp_path, "--secret", "foreign", "--join", node.address)
        assert "would change /etc/gossipd/cluster.secret" in plan
    (tmp_path / "wrong").write_text(format_secrets([generate_secret()]))
    plan = plan_install(tmp_path, "--secret", "wrong", "--join", seed.address)
    assert f"does not work with {seed.address}" in plan


@pytest.mark.parametrize("case", ["on the seed", "on the first host", "the seed is down"])
def test_an_unchanged_join_is_no_move(start_node, tmp_path, case):
    member = start_node("old")
    host = start_service(start_node, tmp_path, "old", [member.address])
    seed = host.address if case.startswith("on ") else f"{HOST}:{free_ports(1)[0]}"
    file = tmp_path / "etc/gossipd/gossipd.toml"
    former = [] if case == "on the first host" else [seed]
    file.write_text(file.read_text().replace(str([member.address]), str(former)))
    command = ("--secret", "foreign", "--join", seed)

    refusal = plan_install(tmp_path, *command)
    assert f"does not work with {member.address}" in refusal
    assert "delete /etc/gossipd/cluster.secret" in refusal
    (tmp_path / "etc/gossipd/cluster.secret").unlink()
    assert "would create /etc/gossipd/cluster.secret" in plan_install(tmp_path, *command)
