"""Programs that use kinship, for comparison with gossipd. They run in their own virtual environment.

`python -P kinship_programs.py node ADDRESS SEED KEY SOCKET` runs a node for the comparison benchmark. It logs
events in gossipd's format and accepts `state D` on a Unix socket, like gossipd. The state is stored as a tag.

`python -P kinship_programs.py library STARTS MEMBERS KEYS` prints the library's timings in seconds, as JSON.
"""

import asyncio
import json
import sys
from base64 import b64encode
from datetime import UTC, datetime
from time import perf_counter

import kinship
from kinship import rendezvous


def _log_event(event: str, member: str, state: str = "0") -> None:
    """Print an event as a line of gossipd's JSON log."""
    now = datetime.now(UTC).isoformat()
    print(json.dumps({"ts": now, "event": event, "member": member, "state": int(state)}), flush=True)


async def run_node(address: str, seed: str, key: str, socket: str) -> None:
    """Run a kinship node until killed, logging membership events and serving `state D` on `socket`."""
    config = kinship.Config(name=address, bind=address, seeds=[seed], keys=[key], meta={"state": "0"})
    _log_event("listener_started", address)  # the next line binds, and then joins
    async with kinship.Cluster(config) as cluster:
        events = cluster.events()
        for member in cluster.members():
            _log_event("member_added", member.name)

        async def handle_command(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            command = json.loads(await reader.readline())["line"]
            await cluster.update_meta(state=command.split()[1])
            writer.close()

        async with await asyncio.start_unix_server(handle_command, socket):
            async for event in events:
                match event:
                    case kinship.MemberJoined(member=member):
                        _log_event("member_added", member.name)
                    case kinship.MemberUpdated(member=member):
                        _log_event("state_changed", member.name, member.meta["state"])
                    case kinship.MemberSuspect(member=member):
                        _log_event("member_suspected", member.name)
                    case kinship.MemberDead(member=member):
                        _log_event("member_blacklisted", member.name)


async def time_library(starts: str, count: str, keys: str) -> None:
    """Time `starts` node starts, and `keys` owner lookups among `count` members. Print them as JSON."""
    took = []
    key = b64encode(bytes(32)).decode()
    for _ in range(int(starts)):
        began = perf_counter()
        async with kinship.Cluster(kinship.Config(name="bench", bind="127.0.0.1:0", keys=[key])):
            took.append(perf_counter() - began)
    addresses = [f"10.0.{number >> 8}.{number & 255}:5001" for number in range(int(count))]
    members = [kinship.Member(each, each, kinship.State.ALIVE, 1) for each in addresses]
    began = perf_counter()
    for number in range(int(keys)):
        rendezvous.owner(f"user:{number}", members)
    owner = (perf_counter() - began) / int(keys)
    print(json.dumps({"version": kinship.__version__, "start": took, "owner": owner}))


if __name__ == "__main__":
    name, *arguments = sys.argv[1:]
    asyncio.run(run_node(*arguments) if name == "node" else time_library(*arguments))
