"""A scheduled job with failover. The oldest worker runs the job; if it stops or dies, the next oldest does.

    python nightly.py 10.0.0.5:5001 86400 ./backup.sh       # join this member; run daily at 00:00 UTC

During a partition, two workers may run the job concurrently, so the job must be safe to run twice.
"""

import subprocess
import sys
import time
from collections.abc import Callable

from gossip import Cluster


def take_turn(cluster: Cluster, first: int, period: int, job: Callable[[], object]) -> None:
    """On the oldest worker, run the job if none has finished it in this `period`, and none is running it.

    Each worker repeats the last finished period in its tag `done`, so that it outlasts any single worker.
    Until a job has finished, the period of this worker's start, `first`, counts as done.
    """
    workers = cluster.members(role="worker")
    done = max((int(each.tags["done"]) for each in workers if "done" in each.tags), default=None)
    is_due = period > (first if done is None else done)
    is_running = any("busy" in each.tags for each in workers)
    if is_due and not is_running and cluster.oldest(role="worker") == cluster.me:
        cluster.set_tags(busy="yes")
        job()
        cluster.set_tags(busy=None, done=period)
    elif done is not None and not cluster.me.has({"done": done}):
        cluster.set_tags(done=done)


def main(join: str, every_s: str, *command: str) -> None:
    """Join the cluster and run the job on schedule until stopped."""
    first = int(time.time() // float(every_s))
    with Cluster(join, tags={"role": "worker"}) as cluster:
        events = cluster.events(role="worker")
        while True:
            events.take(1)
            take_turn(cluster, first, int(time.time() // float(every_s)), lambda: subprocess.run(command))


if __name__ == "__main__":
    main(*sys.argv[1:])
