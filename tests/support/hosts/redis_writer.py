"""Write to Redis through the name `primary.service.gossip`, until killed: `redis_writer.py DNS_PORT`.

Each attempt adds its number to the set `orders`, and prints a line of JSON: the number, the Unix time, the
IPs that the name had, and whether Redis acknowledged the write.
"""

import json
import socket
import sys
import time
from itertools import count

import dns.exception
import dns.message
import dns.query

_PAUSE_S = 0.02
_TIMEOUT_S = 0.5


def look_up(dns_port: int) -> list[str]:
    query = dns.message.make_query("primary.service.gossip", "A")
    try:
        reply = dns.query.udp(query, "127.0.0.1", _TIMEOUT_S, dns_port)
    except dns.exception.Timeout:
        return []
    return sorted(str(item) for records in reply.answer for item in records)


def write(ip: str, number: int) -> bool:
    try:
        with socket.create_connection((ip, 6379), _TIMEOUT_S) as connection:
            connection.sendall(f"SADD orders {number}\r\n".encode())
            return connection.recv(100).startswith(b":")
    except OSError:
        return False


if __name__ == "__main__":
    for number in count():
        ips = look_up(int(sys.argv[1]))
        print(json.dumps([number, time.time(), ips, bool(ips) and write(ips[0], number)]), flush=True)
        time.sleep(_PAUSE_S)
