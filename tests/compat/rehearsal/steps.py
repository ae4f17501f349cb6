"""What happens to a deployment, in order. A step acts, and waits for whatever only a timer triggers."""

import json
import os
import re
import signal
from subprocess import Popen

STEPS = []


def step(function):
    STEPS.append(function)
    return function


def start_web(site):
    """Boot web-1, whose application comes up after the node."""
    site.app.unlink(missing_ok=True)
    site.start("web-1")
    site.app.touch()
    site.wait(lambda: not site.members()["web-1"].get("ill"), "the health check")
    site.settle()


@step
def start(site):
    site.write("cluster.secret", site.call("secret").stdout)
    for month in range(7):  # what logrotate has kept
        event = json.dumps({"ts": "2026-01-01T00:00:00.000Z", "id": f"month-{month}"}, separators=(",", ":"))
        for host in ("lb-1", "web-1"):
            site.write(f"{host}/archive.jsonl.{month}".removesuffix(".0"), f"{event}\n")
    site.write("lb-1/agent.jsonl", '{"ts":"2026-01-01T00:00:00.000Z"}\n')
    for name in ("lb-1", "worker", "db-1"):
        site.start(name)
    start_web(site)


@step
def reload(site):
    file = site.home / "web-1/gossipd.toml"
    text = file.read_text()
    for zone in ('"unclosed', '"b"'):
        file.write_text(text.replace('"a"', zone))
        site.run("reload", on="web-1")


@step
def announce(site):
    site.run("state", "7")
    site.evaluate("cluster.set_tags(task='/items?page=1&size=50')")
    site.wait(lambda: "task" in site.members()["worker"]["tags"], "the tag")


@step
def deploy(site):
    # After a faster command, consumers might see the drain and its end as one change.
    is_noticed = "grep -q member-drained hook.out && grep -q 'MemberUpdated.*unavailable' worker.out"
    command = f"cd {site.home}; until {is_noticed}; do sleep 0.2; done; echo deployed"
    report = json.loads(site.run("roll", "web-1", "--json", "--settle-s", "0", "--", "sh", "-c", command))
    site.statuses.append(f"{report['name']} printed {report['output']}, is_drained: {report['is_drained']}")


@step
def crash(site):
    site.stop("db-1", Popen.kill)


@step
def webhook_outage(site):
    def is_paused_for_minutes():
        return re.search(r"paused for \d+m", "".join(site.read("lb-1.out")))

    site.webhook.status = 404
    site.app.unlink()
    site.wait(lambda: site.webhook.refusals, "the first attempt")
    site.webhook.status = 200
    site.wait(lambda: site.has_alerted("lost", "web-1") or is_paused_for_minutes(), "the alert or a pause")
    if is_paused_for_minutes():
        site.run("reload")
    site.wait(lambda: site.has_alerted("lost", "web-1"), "the alert")


@step
def collector_outage(site):
    site.collector.status = 503
    site.app.touch()
    site.wait(lambda: site.collector.refusals and not site.members()["web-1"].get("ill"), "the repair")
    site.collector.status = 200
    site.wait(lambda: site.has_alerted("back", "web-1"), "the recovery alert")


@step
def log_rotation(site):
    archive = site.home / "lb-1/archive.jsonl"
    archive.rename(archive.with_suffix(".jsonl-20270101"))
    site.running["lb-1"].send_signal(signal.SIGHUP)
    site.wait(lambda: "settings_reloaded" in "".join(site.read(archive)), "the new file")


@step
def upgrade(site):
    """Restart one process at a time on its old data. db-1 is still down, and its alert is open."""
    site.code = site.upgrade
    site.stop("web-1")
    start_web(site)
    site.stop("lb-1")
    site.start("lb-1")
    site.stop("worker", lambda program: program.stdin.close())
    site.start("worker")


@step
def recovery(site):
    site.start("db-1")
    site.wait(lambda: site.has_alerted("back", "db-1"), "the recovery alert")


@step
def stop_program(site):
    with site.connect("worker") as node:
        os.kill(node.pid, signal.SIGTERM)  # systemd signals every process of a service
    site.stop("worker")


@step
def stop_hosts(site):
    for name in ("web-1", "db-1", "lb-1"):
        site.stop(name)
