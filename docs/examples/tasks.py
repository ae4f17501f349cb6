"""Celery workers that publish their current task as a tag, and a monitor that reports tasks and failures.

pip install celery redis
JOIN=10.0.0.5:5001 celery -A tasks worker
JOIN=10.0.0.5:5001 python tasks.py
"""

import os
import time

from celery import Celery, Task
from celery.signals import task_postrun, task_prerun, worker_process_init

from gossip import Cluster, Event, MemberDead, MemberUpdated

app = Celery("tasks", broker=os.environ.get("BROKER", "redis://localhost"))
cluster: Cluster  # one per pool process


@app.task
def resize(picture: str) -> None:
    """Simulate a slow task."""
    time.sleep(1)


@worker_process_init.connect
def join(**_: object) -> None:
    """Join the cluster without blocking, because Celery times out a slow worker start."""
    global cluster
    cluster = Cluster(os.environ["JOIN"].split(), tags={"role": "worker"}, wait=False)


@task_prerun.connect
def begin(task: Task, args: tuple[object, ...], **_: object) -> None:
    """Publish the current task as a tag."""
    cluster.set_tags(task=f"{task.name} {args}"[:100])


@task_postrun.connect
def end(**_: object) -> None:
    """Remove the task tag."""
    cluster.set_tags(task=None)


def line(event: Event) -> str:
    """Format an event for the monitor, or return an empty string if the event is irrelevant."""
    match event:
        case MemberUpdated(member=worker):
            return f"{worker.address}: {worker.tags.get('task', 'is free')}"
        case MemberDead(member=worker) if "task" in worker.tags:
            return f"{worker.address} has died over {worker.tags['task']}"
    return ""


if __name__ == "__main__":
    with Cluster(os.environ["JOIN"].split()) as watching:
        for said in filter(None, map(line, watching.events(role="worker"))):
            print(said, flush=True)
