"""The library and `follow` learn of a fallback check's results, which change no member."""

import gossip
from tests.support.application import Application
from tests.support.polling import wait_until
from tests.support.processes import HeadlessNode, Process, free_ports, settings


def test_clients_follow_a_check_that_is_added_during_the_outage(spawn, tmp_path):
    def wait_for(addresses):
        def read():
            servers = [word.rstrip(";") for word in output.read_text().split() if word.startswith(endpoint)]
            return servers, [each.address for each in cluster.instances("shop")]

        wait_until(lambda: output.exists() and read() == (addresses, addresses), lambda: str(read()))

    first, second = free_ports(2)
    config = tmp_path / "lb.toml"
    config.write_text('[services.shop]\nport_tag = "http"\nfail_open = false\n')
    output = tmp_path / "upstream"
    lb = spawn(HeadlessNode, first, "--config", str(config))
    lb.wait_event("control_opened")
    with Application() as app, gossip.Cluster.attach(lb.address) as cluster:
        endpoint = f"127.0.0.1:{app.server_port}"
        web = spawn(HeadlessNode, second, *settings(node__join=lb.address, tags__http=app.server_port))
        spawn(
            Process,
            "follow",
            "--socket",
            lb.address,
            "--template=nginx",
            "--service=shop",
            f"--output={output}",
        )
        wait_for([endpoint])
        web.kill()
        wait_for([])

        config.write_text(config.read_text() + 'fallback_check = "http://{address}/"\n')
        assert spawn(Process, "reload", "--socket", lb.address).wait_exit() == 0
        wait_for([endpoint])
        assert [each.member.health for each in cluster.instances("shop")] == ["dead"]
        assert cluster.members() == [cluster.me]
        lb.wait_event("fallback_listed", member=web.address, named_service="shop", endpoint=endpoint)

        app.status = 503
        wait_for([])
        app.status = 200
        wait_for([endpoint])
        assert spawn(Process, "retire", web.address, "--socket", lb.address).wait_exit() == 0
        wait_for([])
