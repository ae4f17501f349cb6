"""A scheduled job with failover. The oldest worker runs the job; if it dies, the next oldest starts over.

    python nightly.py 10.0.0.5:5001 86400 ./backup.sh       # join this member; run daily at 00:00 UTC

During a partition, two workers may run the job concurrently, so the job must be safe to run twice.
"""

import subprocess
import sys
import time
from collections.abc import Callable

from gossip import Cluster, Event, MemberDead


def take_turn(cluster: Cluster, event: Event | None, job: Callable[[], object]) -> None:
    """On the oldest worker, run the job if it is due (`event` is None) or a busy worker has died."""
    is_left_over = isinstance(event, MemberDead) and "busy" in event.member.tags
    if (event is None or is_left_over) and cluster.oldest(role="worker") == cluster.me:
        cluster.set_tags(busy="yes")
        job()
        cluster.set_tags(busy=None)


def main(join: str, every_s: str, *command: str) -> None:
    """Join the cluster and run the job on schedule until stopped."""
    with Cluster(join, tags={"role": "worker"}) as cluster:
        events = cluster.events(role="worker")
        while True:
            event = events.take(float(every_s) - time.time() % float(every_s))
            take_turn(cluster, event, lambda: subprocess.run(command))


if __name__ == "__main__":
    main(*sys.argv[1:])
