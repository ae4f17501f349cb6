"""`roll`, `inventory` and `drain` beside a host whose node has stopped, while its application runs."""

import json

from gossip.cli.main import main
from tests.support.application import Application
from tests.support.processes import LONG_TIMEOUTS, HeadlessNode, free_ports, settings


def test_no_command_overlooks_a_host_that_serves_without_its_node(spawn, tmp_path, capfd):
    def roll(asked, *options):
        words = ["role=web", "--socket", asked.address, "--settle-s=0", *options]
        return main(["roll", *words, "--", "touch", str(tmp_path / "done")]), *capfd.readouterr()

    first, *ports = free_ports(4)
    # The applications cannot answer while `main` runs in this process, but the kernel accepts connections.
    shop = settings(services__shop="{port_tag='http', fallback_check='tcp://{address}'}")
    lb = spawn(HeadlessNode, first, "--name=lb", *shop, *LONG_TIMEOUTS)
    with Application() as shared, Application() as app:
        webs = [
            spawn(
                HeadlessNode,
                port,
                f"--name=web-{number}",
                *settings(node__join=lb.address, tags__role="web", tags__http=each.server_port),
                *LONG_TIMEOUTS,
            )
            for number, port, each in zip("123", ports, (shared, shared, app), strict=True)
        ]
        for node in (lb, *webs):
            node.wait_event("member_added", 3)
        status, _, errors = roll(lb, "--dry-run")
        assert (status, "warning" in errors, "omitting" in errors) == (0, False, False)
        assert webs[2].stop() == 0
        lb.wait_event("fallback_listed")

        for options in ([], ["--dry-run"]):
            status, _, errors = roll(lb, *options)
            assert "web-3 is without a running gossipd, but still gets traffic for shop" in errors
            assert " retire web-3`" in errors
            assert (status, (tmp_path / "done").exists()) == (1, False)
        status, output, errors = roll(lb, "--force")
        assert (status, errors.count("skipping web-3"), output.count("still gets traffic")) == (0, 1, 1)

        status, output, errors = roll(webs[0], "--json")  # this node has no fallback check
        assert (status, [json.loads(line)["name"] for line in output.splitlines()]) == (0, ["web-1", "web-2"])
        assert (errors.count("omitting web-3"), "cannot learn" in errors) == (1, False)

        assert main(["inventory", "--socket", lb.address]) == 0
        assert "omitting web-3" in capfd.readouterr().err

        main(["retire", "--socket", lb.address, "web-3"])  # without a secret, only this node forgets it
        assert roll(lb, "--dry-run")[0] == 0

        assert lb.stop() == 0
        for node in webs[:2]:
            node.wait_event("member_blacklisted", member=lb.address)
        status, _, errors = roll(webs[0])
        assert (status, errors.count("lb (left) cannot learn of the drain")) == (0, 1)
        assert main(["drain", "--socket", webs[0].address]) == 0
        assert "warning: lb (left) cannot learn of the drain" in "".join(capfd.readouterr())
