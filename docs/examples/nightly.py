"""A scheduled job with failover. The oldest worker runs the job; if it stops or dies, the next oldest does.

    python nightly.py 10.0.0.5:5001 86400 ./backup.sh       # join this member; run daily at 00:00 UTC

During a partition, two workers may run the job concurrently, so the job must be safe to run twice.
"""

import subprocess
import sys
import time
from collections.abc import Callable

from gossip import Cluster


def take_turn(cluster: Cluster, started: float, due: float, job: Callable[[], object]) -> None:
    """On the oldest worker, run the job that was last `due`, unless a worker has finished it or runs it.

    Each worker repeats in its tag `done` when the last finished job was due, so that this outlasts any single
    worker. Without such a tag, jobs that were due before this worker `started` are skipped.
    """
    workers = cluster.members(role="worker")
    done = max((float(each.tags["done"]) for each in workers if "done" in each.tags), default=None)
    is_due = due > (started if done is None else done)
    is_running = any("busy" in each.tags for each in workers)
    if is_due and not is_running and cluster.oldest(role="worker") == cluster.me:
        cluster.set_tags(busy="yes")
        job()
        cluster.set_tags(busy=None, done=due)
    elif done is not None and not cluster.me.has({"done": done}):
        cluster.set_tags(done=done)


def main(join: str, every_s: str, *command: str) -> None:
    """Join the cluster and run the job on schedule until stopped."""
    started = time.time()
    with Cluster(join, tags={"role": "worker"}) as cluster:
        events = cluster.events(role="worker")
        while True:
            events.take(1)
            due = time.time() // float(every_s) * float(every_s)
            take_turn(cluster, started, due, lambda: subprocess.run(command))


if __name__ == "__main__":
    main(*sys.argv[1:])
