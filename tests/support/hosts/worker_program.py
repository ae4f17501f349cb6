"""A worker that writes its share of the work to a file: `worker_program.py FILE ARGUMENTS_AS_JSON`."""

import json
import sys
import time
from pathlib import Path

from gossip import Cluster

KEYS = range(200)

if __name__ == "__main__":
    path = Path(sys.argv[1])
    with Cluster(tags={"role": "worker"}, **json.loads(sys.argv[2])) as cluster:
        cluster.set_tags(late="tag")
        cluster.set_state(7)
        while True:
            me = cluster.me
            view = {
                "address": me.address,
                "announces": [me.state, me.tags],
                "sees": len(cluster.members(role="worker")),
                "keys": [key for key in KEYS if cluster.owner(key, role="worker") == me],
                "leads": cluster.oldest(role="worker") == me,
            }
            path.with_suffix(".new").write_text(json.dumps(view))
            path.with_suffix(".new").replace(path)
            for _ in range(10):  # commands must survive a move of the node
                cluster.set_tags(role="worker")
                time.sleep(0.02)
