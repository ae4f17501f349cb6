"""The test vectors, section by section. docs/internals/PROTOCOL.md describes the format."""

import hmac
from base64 import b64encode, urlsafe_b64encode
from collections.abc import Callable, Sequence
from hashlib import blake2b, sha256
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from nacl.signing import SigningKey

from tools.vectors.signatures import add_group_order, build_signature_cases, sign_with_identity_commitment

VECTORS_FILE = Path(__file__).resolve().parents[2] / "docs" / "internals" / "protocol-vectors.json"
type Case = dict[str, Any]

_SEED, _OTHER_SEED = bytes(range(32)), bytes(range(32, 64))
_NODE, _PEER = "10.0.0.7:5001", "10.0.0.9:5001"
_NOW = 1_795_400_821_123
_CLUSTER = "prod"
_P256_ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551


def _base64(data: bytes) -> str:
    return urlsafe_b64encode(data).rstrip(b"=").decode()


def _key(seed: bytes = _SEED) -> bytes:
    return bytes(SigningKey(seed).verify_key)


def _signature(seed: bytes, message: bytes) -> bytes:
    return SigningKey(seed).sign(message).signature


def _sign(
    text: str,
    seed: bytes = _SEED,
    cluster: str = _CLUSTER,
    sign: Callable[[bytes, bytes], bytes] = _signature,
) -> str:
    signature = sign(seed, f"{cluster}\n{text}".encode())
    return f"{text} {_base64(signature)}"


def _record(fields: str, address: str = _NODE, time: int | str = _NOW, **signing: Any) -> str:
    """Return a record with `fields` between its TIME and its KEY."""
    return _sign(f"#word {address} {time} {fields} {_base64(_key(signing.get('seed', _SEED)))}", **signing)


def _address_cases() -> list[Case]:
    valid = ("10.0.0.7:5001", "127.0.0.1:1", "240.0.0.1:65535", "[2001:db8::1]:5001", "[::1]:5001")
    invalid = (
        *("10.0.0.7", "10.0.0.07:5001", "10.0.0.256:5001", "10.0.0.7:0", "10.0.0.7:05001", "10.0.0.7:65536"),
        *("0.1.2.3:5001", "224.0.0.1:5001", "255.255.255.255:5001", "web-1:5001", "2001:db8::1:5001"),
        *("[2001:DB8::1]:5001", "[2001:db8:0:0:0:0:0:1]:5001", "[::ffff:a00:7]:5001", "[::]:5001"),
        *("[fe80::1]:5001", "[ff02::1]:5001", "[2001:db8::1%eth0]:5001"),
    )
    return [{"text": text, "valid": text in valid} for text in (*valid, *invalid)]


def _valid_record(comment: str, text: str, *, is_canonical: bool = True, **fields: Any) -> Case:
    """Return a valid record with the fields `text`. A canonical one is what gossipd itself would sign."""
    cluster = fields.pop("cluster", _CLUSTER)
    defaults: Case = {"address": _NODE, "time": _NOW, "state": 8, "leaving": False, "name": "", "tags": {}}
    fields = defaults | fields | {"key": _key().hex()}
    return {
        "comment": comment,
        "cluster": cluster,
        "line": _record(text, fields["address"], cluster=cluster),
        "verdict": "valid",
        "fields": fields,
        "entry": f"{fields['address']},{_NOW // 1000},{fields['state']}",
        **({"seed": _SEED.hex()} if is_canonical else {}),
    }


def _valid_records() -> list[Case]:
    punctuation = "!$'()*+,-./:;<>?@[]^_`{|}~"
    tags = {"role": "db", "zone": "eu"}
    overflow = f"8 here {'%C3%A9' * 10} gossipd.name={_base64('éé'.encode())}"
    filler = "x" * (1024 - len(_record("8 here - - ")))
    return [
        _valid_record("a name and tags", "8 here web-1 role=db&zone=eu", name="web-1", tags=tags),
        _valid_record("no name, tags or cluster name", "0 here - -", state=0, cluster=""),
        _valid_record("a leave record", "8 leaving - -", leaving=True),
        _valid_record("an IPv6 address", "8 here - -", address="[2001:db8::1]:5001"),
        _valid_record("escapes", "8 here a%20b k%3D=%22%23%25%26%5C", name="a b", tags={"k=": '"#%&\\'}),
        _valid_record("+ is no space", f"8 here a+b k={punctuation}", name="a+b", tags={"k": punctuation}),
        _valid_record("a lone hyphen is escaped", "8 here %2D k=%2D", name="-", tags={"k": "-"}),
        _valid_record("the longest name field", f"8 here {'n' * 64} -", name="n" * 64),
        _valid_record("a name that continues in a tag", overflow, name="é" * 12),
        _valid_record("the longest tags field", f"8 here - k={'v' * 510}", tags={"k": "v" * 510}),
        _valid_record("fields of a later version", "8 here - - later fields", is_canonical=False),
        _valid_record("1,024 bytes", f"8 here - - {filler}", is_canonical=False),
        _valid_record(
            "lenient decoding: lower-case, needless and broken escapes; unsorted, repeated and bare tags",
            "8 here %c3%a9%41%zz z=1&a=b=c&z=2&bare&bad=%FF",
            is_canonical=False,
            name="éA%zz",
            tags={"a": "b=c", "z": "2", "bare": "", "bad": "\ufffd"},
        ),
    ]


def _invalid_records() -> list[Case]:
    line = _record("8 here - -")
    key = _base64(_key())
    filler = "x" * (1025 - len(_record("8 here - - ")))
    malformed = {
        "a name of 11 characters that takes 66 bytes": _record(f"8 here {'%C3%A9' * 11} -"),
        "tags of 513 bytes": _record(f"8 here - k={'v' * 511}"),
        "1,025 bytes": _record(f"8 here - - {filler}"),
        "not ASCII": _record("8 here é -"),
        "no tags field": _record("8 here -"),
        "two spaces": _record("8 here  - -"),
        "a state of two digits": _record("10 here - -"),
        "an unknown presence": _record("8 away - -"),
        "a time with a leading zero": _record("8 here - -", time=f"0{_NOW}"),
        "a time of 16 digits": _record("8 here - -", time=10**15),
        "an address that is not canonical": _record("8 here - -", "10.0.0.07:5001"),
        "a padded signature": f"{line}==",
        "spare bits in the signature": line[:-1] + chr(ord(line[-1]) + 1),
        "spare bits in the key": _sign(f"#word {_NODE} {_NOW} 8 here - - {key[:-1]}{chr(ord(key[-1]) + 1)}"),
    }
    forged = {
        "an altered state": line.replace(" 8 here", " 9 here"),
        "signed for another cluster": _record("8 here - -", cluster="test"),
        "signed with another key": _sign(line.rpartition(" ")[0], _OTHER_SEED),
        "S + L": _record("8 here - -", sign=lambda seed, message: add_group_order(_signature(seed, message))),
    }
    disputed = {"R is the identity": _record("8 here - -", sign=sign_with_identity_commitment)}
    return [
        {"comment": comment, "cluster": _CLUSTER, "line": text, "verdict": verdict}
        for verdict, lines in (("malformed", malformed), ("forged", forged), ("disputed", disputed))
        for comment, text in lines.items()
    ]


def _order_cases() -> list[Case]:
    pairs = {
        "the greater time": (_record("9 here - -"), _record("0 here - -", time=_NOW + 1)),
        "times compare as numbers": (_record("0 here - -", time=999), _record("0 here - -", time=1000)),
        "at equal times, the greater line": (_record("1 leaving - -"), _record("2 here - -")),
    }
    return [{"comment": comment, "older": older, "newer": newer} for comment, (older, newer) in pairs.items()]


def _digest_case(comment: str, members: Sequence[tuple[str, str]], event_times: Sequence[int] = ()) -> Case:
    """Return the `#pull` line of a node that holds these (address, line) pairs and events, at `_NOW`."""

    def describe(line: str, bucket: int) -> Case:
        return {"line": line, "bucket": bucket, "hash": blake2b(line.encode(), digest_size=8).hexdigest()[:8]}

    def encode(items: Sequence[Case]) -> str:
        digests = [0] * 64
        for item in items:
            digests[item["bucket"]] ^= int(item["hash"], 16)
        return b64encode(b"".join(digest.to_bytes(4, "big") for digest in digests)).decode()

    held = [describe(line, _bucket(address)) for address, line in members]
    events = [
        describe(_sign(f"#event {_NODE} {time} deploy - djQy {_base64(_key())}"), time // 1000 % 64)
        for time in event_times
    ]
    request = " ".join(["#pull", *(encode(items) for items in (held, events) if items)])
    return {"comment": comment, "now": _NOW, "members": held, "events": events, "request": request}


def _bucket(address: str) -> int:
    return blake2b(address.encode(), digest_size=8).digest()[0] % 64


def _own_record(address: str, seed: bytes) -> str:
    """Return the record of a gossipd node without a name or tags that started at `_NOW`."""
    return _record(f"0 here - gossipd.since={_NOW // 1000}", address, seed=seed)


def _digest_cases() -> list[Case]:
    own = (_NODE, _own_record(_NODE, _SEED))
    ports = (f"10.0.0.8:{port}" for port in range(5001, 6000))
    neighbour = next(address for address in ports if _bucket(address) == _bucket(_NODE))
    others = [(each, _record("8 here - -", each, seed=_OTHER_SEED)) for each in (neighbour, _PEER)]
    legacy = ("[2001:db8::1]:5001", "[2001:db8::1]:5001,1795400818,2")
    return [
        _digest_case("a node alone", [own]),
        _digest_case("two members share a bucket, and one is a legacy peer", [own, *others, legacy]),
        _digest_case("three events, two of them in one second", [own], (_NOW - 5000, _NOW - 1, _NOW)),
    ]


def _hello(time: int = _NOW, server: str = _NODE, later: str = "", cluster: str = _CLUSTER) -> str:
    text = f"#stream {_PEER} {server} {time} {later}{_key(_OTHER_SEED).hex()}"
    signature = _signature(_OTHER_SEED, f"{cluster}\n{text}".encode())
    return f"{text} {signature.hex()}"


def _listener() -> Case:
    return {"cluster": _CLUSTER, "address": _NODE, "seed": _SEED.hex(), "now": _NOW}


def _handshake() -> Case:
    hello = _hello()
    source = _PEER.partition(":")[0]
    hellos = [
        ("an ordinary hello", hello, source, True),
        ("a field of a later version", _hello(later="later "), source, True),
        ("64 s old", _hello(_NOW - 64_000), source, True),
        ("64 s ahead", _hello(_NOW + 64_000), source, True),
        ("66 s old", _hello(_NOW - 66_000), source, False),
        ("66 s ahead", _hello(_NOW + 66_000), source, False),
        ("for another node", _hello(server="10.0.0.8:5001"), source, False),
        ("for another cluster", _hello(cluster="test"), source, False),
        ("from another IP", hello, "10.0.0.10", False),
        ("upper-case hexadecimal", hello[:-128] + hello[-128:].upper(), source, False),
    ]
    return {
        "listener": _listener(),
        "client": {"address": _PEER, "seed": _OTHER_SEED.hex()},
        "hello": hello,
        "reply": [f"#cluster {_CLUSTER}", _own_record(_NODE, _SEED)],
        "cases": [
            dict(zip(("comment", "line", "source_ip", "accepted"), each, strict=True)) for each in hellos
        ],
    }


def _acks() -> Case:
    def ack(nonces: str, **signing: Any) -> str:
        return _sign(f"#alive {_NODE} {_NOW} {nonces}", **signing)

    most = ",".join(["9" * 20, *map(str, range(31))])
    repeated = {"": "-", " 8124309511": "8124309511", " 007,1 later": "007,1", f" {most}": most}
    malformed = dict.fromkeys((f" {most},31", f" {'9' * 21}", " 1,,2"), "-")
    acks = [
        ("repeats the nonce", ack("8124309511"), True),
        ("among other nonces", ack("1,8124309511,2"), True),
        ("with a field of a later version", ack("8124309511 later"), True),
        ("with a wrong clock", _sign(f"#alive {_NODE} 1000 8124309511"), True),
        ("another nonce", ack("812430951"), False),
        ("nonces compare as text", ack("08124309511"), False),
        ("no nonce", ack("-"), False),
        ("signed with another key", ack("8124309511", seed=_OTHER_SEED), False),
        ("signed for another cluster", ack("8124309511", cluster="test"), False),
        ("a disputed signature", ack("8124309511", sign=sign_with_identity_commitment), False),
    ]
    return {
        "target": _listener() | {"key": _key().hex()},
        "replies": [
            {"request": f"#ask{ask}", "ack": ack(text)} for ask, text in (repeated | malformed).items()
        ],
        "nonce": "8124309511",
        "cases": [dict(zip(("comment", "line", "counts"), each, strict=True)) for each in acks],
    }


def _uptime_replies() -> Case:
    """Return requests to a node that started at `_NOW`, and the `#uptime` line that ends each reply."""
    elapsed_ms = 86_400_250
    empty = b64encode(bytes(4 * 64)).decode()
    requests = [
        ("a probe with a nonce", "#ask 8124309511 uptime", True),
        ("a probe without a nonce", "#ask - uptime", True),
        ("after a field of a later version", "#ask - later uptime", True),
        ("a pull", f"#pull {empty}", True),
        ("a pull with a further field", f"#pull {empty} {empty} uptime", True),
        ("a probe that does not ask for it", "#ask 8124309511", False),
        ("in place of the nonces", "#ask uptime", False),
        ("another word", "#ask - uptimes", False),
    ]
    readings = [
        ("an ordinary line", f"#uptime {_NOW} {elapsed_ms}", {"run": _NOW, "ms": elapsed_ms}),
        ("a process that has just started", f"#uptime {_NOW} 0", {"run": _NOW, "ms": 0}),
        ("a field of a later version", f"#uptime {_NOW} 7 later", {"run": _NOW, "ms": 7}),
        ("no milliseconds", f"#uptime {_NOW}", None),
        ("a leading zero", f"#uptime {_NOW} 07", None),
        ("a negative uptime", f"#uptime {_NOW} -7", None),
        ("an uptime of 16 digits", f"#uptime {_NOW} {10**15}", None),
        ("run 0", "#uptime 0 7", None),
    ]
    return {
        "target": _listener() | {"run": _NOW, "ms": elapsed_ms},
        "replies": [
            {"comment": comment, "request": request, "uptime": readings[0][1] if is_asked else None}
            for comment, request, is_asked in requests
        ],
        "cases": [dict(zip(("comment", "line", "reading"), each, strict=True)) for each in readings],
    }


def _accusation_cases() -> list[Case]:
    lines = [
        ("a prober's own line", f"#suspect {_NODE} 8124309511", True),
        ("without a nonce", f"#suspect {_NODE}", True),
        ("with a field of a later version", f"#suspect {_NODE} 8124309511 later", True),
        ("relayed", f"#suspect {_NODE} 8124309511,2 relayed", False),
        ("relayed without a nonce", f"#suspect {_NODE} - relayed", False),
        ("relayed, after a field of a later version", f"#suspect {_NODE} 1 later relayed", False),
        ("about another node", f"#suspect {_PEER} 8124309511", False),
    ]
    return [dict(zip(("comment", "line", "accuses"), each, strict=True)) for each in lines]


def _refutations() -> Case:
    """Return refutations for an observer that got the uptime 60 s in reply to a request sent 40 s ago."""

    def refute(ms: int | str, run: int = _NOW, key: bytes = b"", **signing: Any) -> str:
        return _sign(f"#refute {_NODE} {run} {ms} {_base64(key or _key())}", **signing)

    lines = [
        ("just signed", refute(100_000), True),
        ("4.9 s old", refute(95_100), True),
        ("with a field of a later version", refute("100000 later"), True),
        ("0.9 s ahead", refute(100_900), True),
        ("5.1 s old", refute(94_900), False),
        ("4.995 s old, and 7 ms more if the clocks have drifted", refute(95_005), False),
        ("1.1 s ahead", refute(101_100), False),
        ("of an earlier process", refute(100_000, _NOW - 1), False),
        ("of a later process", refute(100_000, _NOW + 1), False),
        ("a leading zero", refute("0100000"), False),
        ("an altered uptime", refute(90_000).replace(" 90000 ", " 100000 "), False),
        ("signed with another key", refute(100_000, seed=_OTHER_SEED), False),
        ("names another key", refute(100_000, key=_key(_OTHER_SEED), seed=_OTHER_SEED), False),
        ("signed for another cluster", refute(100_000, cluster="test"), False),
        ("a disputed signature", refute(100_000, sign=sign_with_identity_commitment), False),
    ]
    reading = f"#uptime {_NOW} 60000"
    cases = [(comment, reading, None, line, counts) for comment, line, counts in lines]
    return {
        "target": _listener() | {"key": _key().hex(), "run": _NOW, "ms": 100_000},
        "refutation": refute(100_000),
        "accusations": _accusation_cases(),
        "requested_ms_ago": 40_000,
        "answered_ms_ago": 39_700,
        "cases": [
            dict(zip(("comment", "reading", "accepted_before", "line", "counts"), each, strict=True))
            for each in (
                *cases,
                ("without a reading", None, None, refute(100_000), False),
                ("0.6 s after the last", reading, refute(99_400), refute(100_000), True),
                ("0.4 s after the last", reading, refute(99_600), refute(100_000), False),
                ("a repetition", reading, refute(100_000), refute(100_000), False),
                ("older than the last", reading, refute(100_000), refute(99_000), False),
            )
        ],
    }


def _authority(number: int, secret: bytes) -> Case:
    extracted = hmac.digest(bytes(32), secret, "sha256")
    first = hmac.digest(extracted, b"gossipd CA\x01", "sha256")
    derived = (first + hmac.digest(extracted, first + b"gossipd CA\x02", "sha256"))[:48]
    scalar = int.from_bytes(derived, "big") % (_P256_ORDER - 1) + 1
    key = ec.derive_private_key(scalar, ec.SECP256R1()).public_key()
    point = key.public_bytes(Encoding.X962, PublicFormat.UncompressedPoint)
    return {
        "derived": derived.hex(),
        "private_key": f"{scalar:064x}",
        "public_key": point.hex(),
        "common_name": f"gossipd secret {number} ({sha256(point).hexdigest()[:8]})",
    }


def _secret_cases() -> list[Case]:
    old, new = f"gossipd-secret-1-{_SEED.hex()}", f"gossipd-secret-2-{_OTHER_SEED.hex()}"
    files = [
        ("one secret", f"# A comment\n{old}\n", [_authority(1, _SEED)]),
        ("during a rotation", f"  {new}\r\n\r\n{old}", [_authority(2, _OTHER_SEED), _authority(1, _SEED)]),
        ("truncated", old[:-1], None),
        ("upper-case hexadecimal", f"gossipd-secret-1-{_SEED.hex().upper()}", None),
        ("generation 0", old.replace("-1-", "-0-"), None),
        ("no secret", "# A comment\n", None),
    ]
    return [dict(zip(("comment", "file", "authorities"), each, strict=True)) for each in files]


def build_vectors() -> Case:
    """Return the contents of the vectors file. The result is the same on every run."""
    return {
        "comment": "Test vectors for PROTOCOL.md, which describes the format. All keys here are public.",
        "addresses": _address_cases(),
        "signatures": build_signature_cases(_SEED),
        "records": [*_valid_records(), *_invalid_records()],
        "record_order": _order_cases(),
        "digests": _digest_cases(),
        "handshake": _handshake(),
        "acks": _acks(),
        "secrets": _secret_cases(),
        "uptimes": _uptime_replies(),
        "refutations": _refutations(),
    }
