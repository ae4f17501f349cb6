"""Securing a running cluster and then rotating its secret, while a host is intermittently down."""

from __future__ import annotations

from tests.support.deploy.containers import container_hosts
from tests.support.polling import wait_until


def test_cluster_is_secured_and_its_secret_rotated_despite_a_host_failure() -> None:
    with container_hosts(3) as site:
        one, two, guest = site
        hosts = " ".join(f"root@{machine.ip}" for machine in site)
        replace = f"gossipd secret --rotate secret {hosts}"
        site.run_as_operator(f"gossipd install {hosts}")
        site.run_as_operator("gossipd secret >secret; cp secret stolen")
        said = one.run(f"gossipd install --secret {one.upload(site.home / 'secret')}", status=1)
        assert "has no secret, so setting one on this node alone would disconnect it from m2, m3" in said
        said = site.run_as_operator(f"gossipd install --secret secret root@{one.ip} root@{two.ip}", status=1)
        assert "still accepts plain text, because 10.9.0.3:5001 cannot connect over TLS" in said
        site.run_as_operator(f"gossipd install --secret secret {hosts}")
        assert one.run("gossipd members").count(" healthy") == 3
        log = one.run("journalctl --output=cat -u gossipd")
        assert '"level":"warning","event":"member_blacklisted"' not in log

        site.run_as_operator(
            f"gossipd pass {guest.ip} --secret secret >pass; gossipd install --secret pass root@{guest.ip}"
        )
        two.cut_power()
        assert "Nothing has been changed." in site.run_as_operator(replace, status=1)
        two.switch_on()
        two.run("cp /etc/gossipd/gossipd.toml . && echo '[nonsense]' >>/etc/gossipd/gossipd.toml")
        assert f"step 1 of 3 is missing on root@{two.ip}." in site.run_as_operator(replace, status=1)
        assert "key rotation is unfinished: this node accepts 1 (" in one.run("gossipd doctor", status=1)
        two.run("cp gossipd.toml /etc/gossipd/")
        two.cut_power()
        assert f"step 1 of 3 is missing on root@{two.ip}." in site.run_as_operator(replace, status=1)
        two.switch_on()
        assert site.run_as_operator(replace).count("accepts only secret 2 (") == 3
        wait_until(
            lambda: one.run("gossipd members").count(" healthy") == 3, lambda: one.run("gossipd members")
        )

        seeds = " ".join(f"--join {machine.ip}" for machine in site)
        told = site.run_as_operator(
            f"gossipd doctor --secret stolen --listen {site.ip}:5001 {seeds}", status=1
        )
        assert told.count("tls_other_secret: another secret: that node does not sign with secret 1 (") == 3

        site.run_as_operator(f"{replace} --without {guest.ip}")
        said = site.run_as_operator(f"gossipd install --secret secret root@{guest.ip}")
        assert f"gets a new pass for {guest.ip} instead of the secret" in said
        assert guest.run("head -1 /etc/gossipd/cluster.secret").strip() == f"# A pass for {guest.ip}"
        wait_until(
            lambda: one.run("gossipd members").count(" healthy") == 3, lambda: one.run("gossipd members")
        )
