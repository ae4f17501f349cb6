"""A name server for the tests: `name_server.py IP FILE`. FILE has lines like `web.example 10.0.0.7`.

The file is read for each query, so tests can add and remove names. Any other name gets NXDOMAIN.
"""

import socket
import sys
from pathlib import Path

import dns.flags
import dns.message
import dns.rcode
import dns.rrset


def answer(question: bytes, lines: list[str]) -> bytes:
    """Answer a DNS query. Names have only A records."""
    query = dns.message.from_wire(question)
    asked = query.question[0]
    name = asked.name.to_text(omit_final_dot=True).lower()
    found = [line.split()[1] for line in lines if line.split()[0] == name]
    reply = dns.message.make_response(query)
    reply.flags |= dns.flags.AA | dns.flags.RA
    if not found:
        reply.set_rcode(dns.rcode.NXDOMAIN)
    elif asked.rdtype == dns.rdatatype.A:
        reply.answer.append(dns.rrset.from_text(asked.name, 5, "IN", "A", *found))
    return reply.to_wire()


def main(ip: str, file: str) -> None:
    """Serve until the process is killed."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.bind((ip, 53))
        print("listens", flush=True)
        while True:
            question, caller = sock.recvfrom(4096)
            sock.sendto(answer(question, Path(file).read_text().splitlines()), caller)


if __name__ == "__main__":
    main(*sys.argv[1:])
