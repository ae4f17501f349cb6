"""Securing a running cluster and then rotating its secret, while a host is intermittently down."""

from tests.support.deploy.containers import container_hosts
from tests.support.polling import wait_until


def test_cluster_is_secured_and_its_secret_rotated_despite_a_host_failure() -> None:
    with container_hosts(3) as site:
        one, two, guest = site
        hosts = " ".join(f"root@{machine.ip}" for machine in site)
        replace = f"gossipd secret --rotate secret {hosts}"
        site.run_as_operator(f"gossipd install --set tls.mode=off {hosts}")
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


def test_repeating_an_install_after_a_rotation_leaves_the_cluster_intact() -> None:
    with container_hosts(3) as site:
        seed, web, db = site
        service = """--set 'services.db={ tags = { role = "db" }, certified = true }'"""
        site.run_as_operator("gossipd secret >secret")
        commands = {}
        for host, role in ((seed, "seed"), (web, "web"), (db, "db")):
            site.run_as_operator(
                f"gossipd pass {host.ip} --name {role}-1 --tag role={role} --secret secret >{role}.pass"
            )
            commands[role] = f"gossipd install --secret {role}.pass --join {seed.ip} {service} root@{host.ip}"
            assert ("joined the cluster" in site.run_as_operator(commands[role])) is (host is not seed)
        hosts = " ".join(f"root@{host.ip}" for host in site)
        assert "are now invalid" in site.run_as_operator(f"gossipd secret --rotate secret {hosts}")

        state = "cat /etc/gossipd/*; systemctl show --property=MainPID gossipd"
        before = [host.run(state) for host in site]
        for command in (commands["seed"], commands["web"], f"{commands['web']} --dry-run"):
            said = site.run_as_operator(command, status=1)
            assert "nothing was changed" in said and "joined" not in said
            assert "delete /etc/gossipd/cluster.secret and use --join" in said
        assert "does not exist" in web.run("gossipd install --set log.file=/no/such/log", status=2)
        assert [host.run(state) for host in site] == before

        site.run_as_operator(f"gossipd pass {web.ip} --name web-1 --tag role=db --secret secret >web.pass")
        assert "joined the cluster" in site.run_as_operator(commands["web"])
        wait_until(lambda: "web-1" in seed.run("gossipd services db"), "the new role")
        assert "db-1" in seed.run("gossipd services db")
        for host in site:
            assert "member_blacklisted" not in host.run("journalctl --output=cat -u gossipd")

        seed.run("systemctl stop gossipd")  # it has no other seed, so no peer can judge the pass
        assert "already has a later secret" in site.run_as_operator(commands["seed"], status=1)
