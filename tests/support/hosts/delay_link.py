"""Connect two network devices with added latency: `delay_link.py SECONDS ONE OTHER`.

The program exits when its standard input closes.
"""

import select
import socket
import sys
import time
from collections import deque

_SOL_PACKET, _PACKET_VNET_HDR, _PACKET_IGNORE_OUTGOING = 263, 15, 23
_ETH_P_ALL = 3
_LARGEST = 70_000  # frames arrive before segmentation, with a header that describes it
_BUFFER = 1 << 23


def open_device(device: str) -> socket.socket:
    """Return a raw socket that reads and writes all frames of a device."""
    sock = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(_ETH_P_ALL))
    sock.setsockopt(_SOL_PACKET, _PACKET_VNET_HDR, 1)
    sock.setsockopt(_SOL_PACKET, _PACKET_IGNORE_OUTGOING, 1)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _BUFFER)
    sock.bind((device, 0))
    sock.setblocking(False)
    return sock


def forward_packets(delay_s: float, one: socket.socket, other: socket.socket) -> None:
    """Forward frames between two sockets in both directions, each after `delay_s`."""
    far_end = {one: other, other: one}
    under_way: deque[tuple[float, socket.socket, bytes]] = deque()
    while True:
        wait_s = max(0.0, under_way[0][0] - time.monotonic()) if under_way else None
        ready, _, _ = select.select([sys.stdin, one, other], [], [], wait_s)
        if sys.stdin in ready:
            return
        for sock in ready:
            under_way.append((time.monotonic() + delay_s, far_end[sock], sock.recv(_LARGEST)))
        while under_way and under_way[0][0] <= time.monotonic():
            _, sock, frame = under_way.popleft()
            sock.send(frame)


if __name__ == "__main__":
    forward_packets(float(sys.argv[1]), open_device(sys.argv[2]), open_device(sys.argv[3]))
