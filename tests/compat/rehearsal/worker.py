"""A service that uses the library. It prints its events, and evaluates each line of its input."""

import json
import signal
import sys
import threading
import time

from gossip import Cluster, MemberUpdated, UserEvent


def describe(member):
    return f"{dict(sorted(member.tags.items()))} {'unavailable' if member.ill else 'available'}"


def print_events(events):
    for event in events:
        if isinstance(event, UserEvent):
            print(event.name, event.text, flush=True)
        elif not isinstance(event, MemberUpdated) or describe(event.member) != describe(event.before):
            print(event.member.name, type(event).__name__, describe(event.member), flush=True)


def finish_work(signum, _):
    time.sleep(3)
    signal.signal(signum, signal.SIG_DFL)
    signal.raise_signal(signum)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, finish_work)
    with Cluster(**json.loads(sys.argv[1])) as cluster:
        threading.Thread(target=print_events, args=[cluster.events()], daemon=True).start()
        print("worker started", flush=True)
        for line in sys.stdin:
            eval(line)
