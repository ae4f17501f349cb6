"""A UDP server that replies from the IP that each request was sent to.

On a socket that is bound to all addresses, the kernel picks a reply's source by its route. A client that
queried a floating IP would then get the reply from the host's primary IP, and discard it. So the server
receives each request's destination as ancillary data ("packet info"), and passes it back as the source.
"""

import struct
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from ipaddress import IPv6Address, IPv6Network
from typing import Any, Final

from gevent import socket
from gevent.server import DatagramServer

from gossip.common.util.system import try_setsockopt

_REQUEST_BYTES: Final = 8192
_ANCILLARY_BYTES: Final = 64
_IPV4_INFO: Final = struct.Struct("I4s4s")  # in_pktinfo: interface, source to use, destination
_IPV6_INFO: Final = struct.Struct("16sI")  # in6_pktinfo: address, interface
_LINK_LOCAL: Final = IPv6Network("fe80::/10")

type _Ancillary = tuple[int, int, bytes]  # level, type and data


class ReplyingDatagramServer(DatagramServer):  # type: ignore[misc]
    """Serves a bound, non-blocking socket.

    `answer` takes a request and its sender's IP, and returns the reply or b"". It must not block.
    """

    max_accept = 4  # requests per wake-up; then yield to the event loop

    def __init__(self, sock: socket.socket, answer: Callable[[bytes, str], bytes]) -> None:
        super().__init__(sock, self._reply, spawn=None)
        self._answer = answer
        host = sock.getsockname()[0]
        if host == "0.0.0.0" and hasattr(socket, "IP_PKTINFO"):  # FreeBSD lacks it
            try_setsockopt(sock, socket.IPPROTO_IP, socket.IP_PKTINFO, 1)
        elif host == "::" and hasattr(socket, "IPV6_RECVPKTINFO"):  # covers IPv4 clients too
            try_setsockopt(sock, socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)

    def do_read(self) -> tuple[bytes, list[_Ancillary], tuple[Any, ...]] | None:
        """Receive one request, and return the arguments of `_reply`. Return None if there is none."""
        try:
            request, packet_info, _, sender = self.socket.recvmsg(_REQUEST_BYTES, _ANCILLARY_BYTES)
        except BlockingIOError:
            return None
        return request, packet_info, sender

    def _reply(self, request: bytes, packet_info: list[_Ancillary], sender: tuple[Any, ...]) -> None:
        reply = self._answer(request, sender[0])
        if not reply:
            return
        try:
            self.socket.sendmsg([reply], [*_encode_source(packet_info)], 0, sender)
        except OSError:  # the kernel may refuse the source, such as a broadcast address
            with suppress(OSError):  # the send buffer is full; the client will retry
                self.socket.sendto(reply, sender)


def _encode_source(packet_info: Iterable[_Ancillary]) -> Iterator[_Ancillary]:
    """Turn a request's packet info into that of its reply.

    The route back may use another interface, so only a link-local address keeps the request's interface.
    """
    for level, kind, data in packet_info:
        if level == socket.IPPROTO_IPV6:
            ip, interface = _IPV6_INFO.unpack(data)
            yield level, kind, _IPV6_INFO.pack(ip, interface if IPv6Address(ip) in _LINK_LOCAL else 0)
        elif len(data) == _IPV4_INFO.size:  # the layout is not standardised
            _, _, ip = _IPV4_INFO.unpack(data)
            yield level, kind, _IPV4_INFO.pack(0, ip, ip)
