"""A distributed cache. Each key is stored on one host, and any host can serve a request for any key.

pip install fastapi httpx uvicorn
python cache.py 10.0.0.5:8080
python cache.py 10.0.0.6:8080 10.0.0.5:5001       # further arguments are members to join
curl -X PUT --data hello http://10.0.0.6:8080/greeting
"""

import asyncio
import sys
from contextlib import suppress
from urllib.parse import quote

import uvicorn
from fastapi import FastAPI, Request, Response
from httpx import AsyncClient, TransportError

from gossip import Member
from gossip.aio import Cluster


def cache(cluster: Cluster, http: AsyncClient, kept: dict[str, bytes]) -> FastAPI:
    """Return one host's web app, which stores its own entries and proxies requests to each key's owner."""
    app = FastAPI()

    @app.put("/here/{key}")
    async def put_here(key: str, request: Request) -> None:
        kept[key] = await request.body()

    @app.get("/here/{key}")
    async def get_here(key: str) -> Response:
        return Response(kept[key]) if key in kept else Response(status_code=404)

    @app.api_route("/{key}", methods=["GET", "PUT"])
    async def ask_owner(key: str, request: Request) -> Response:
        for owner in cluster.owners(key, role="cache")[:2]:  # fall back until a failure is detected
            with suppress(TransportError):
                found = await http.request(request.method, url(owner, key), content=await request.body())
                return Response(found.content, found.status_code)
        return Response(status_code=503)

    return app


async def hand_over(cluster: Cluster, http: AsyncClient, kept: dict[str, bytes]) -> None:
    """Transfer entries to their new owners when hosts join."""
    async for move in cluster.moves(kept, role="cache"):
        while move.key in kept and (owner := cluster.owner(move.key, role="cache")) != cluster.me:
            try:
                await http.put(url(owner, move.key), content=kept[move.key])
                del kept[move.key]
            except TransportError:
                await asyncio.sleep(0.1)  # the new owner may still be starting


def url(member: Member, key: str) -> str:
    """Return the URL of a key in a member's local store."""
    return f"http://{member.host}:{member.tags['http']}/here/{quote(key, safe='')}"


async def main(serve: str, *join: str) -> None:
    """Join the cluster and serve requests until stopped."""
    host, _, port = serve.rpartition(":")
    tags, kept = {"role": "cache", "http": port}, dict[str, bytes]()
    async with (
        Cluster(join, listen=f"{host}:5001-5008", tags=tags) as cluster,
        AsyncClient(timeout=1) as http,
    ):
        moving = asyncio.create_task(hand_over(cluster, http, kept))
        await uvicorn.Server(uvicorn.Config(cache(cluster, http, kept), host, int(port))).serve()
        moving.cancel()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
