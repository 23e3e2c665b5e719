"""Generates chains in which one or more certificates deviate from the usual form."""

import ipaddress
from dataclasses import dataclass, replace

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, ed448

from etcdpy.net.tls.der import decode_elements
from tests.net.tls import table
from tests.net.tls.table import (
    CERT_SIGN,
    CRL_SIGN,
    LOOPBACK,
    SIGN,
    Use,
    element,
    extension,
    integer,
    sequence,
)

ORGANIZATION = b"\x55\x04\x0a"
HOST = "m.etcd.test"
PLACES = ("leaf", "intermediate", "upper", "root", "unused")
POLICIES = (b"\x2a\x01", b"\x2a\x02", b"\x2a\x03", b"\x55\x1d\x20\0")
SERIAL, ALGORITHM, ISSUER, VALIDITY, SUBJECT, KEY = range(1, 7)


@dataclass(frozen=True)
class Chain:
    label: str
    sent: list
    trusted: list

    def case(self):
        sent, trusted = (b"".join(one.pem for one in group) for group in (self.sent, self.trusted))
        return table.Case(sent, self.sent[0].key_pem(), trusted)


def changing(position, change):
    """Return the fields of a `Cert` whose signed part has another element at this position."""
    return {"edit": lambda parts: [*parts[:position], change(parts[position]), *parts[position + 1 :]]}


def content(data):
    return decode_elements(data)[0][1]


def having(oid, value, critical=False, **fields):
    return {"more": (extension(oid, value, critical),), **fields}


def named(*names, critical=False):
    return having(17, sequence(element(0x82, HOST.encode()), *names), critical, names=None)


def limited(tag, *names, critical=True):
    return having(30, sequence(element(tag, b"".join(map(sequence, names)))), critical)


def with_attribute(kind, value, oid=ORGANIZATION):
    attribute = element(0x31, sequence(element(0x06, oid), element(kind, value)))
    return {"subject": lambda usual: sequence(content(usual), attribute)}


def compressed(key):
    algorithm, (_, point) = decode_elements(content(key))
    return sequence(element(*algorithm), element(0x03, bytes([0, 2 + point[-1] % 2]) + point[2:34]))


def forms():
    yield "usual", {}
    for field, values in {
        "is_ca": (None, False, True),
        "usage": (None, SIGN, CERT_SIGN, CERT_SIGN | SIGN, CRL_SIGN, table.ENCIPHER),
        "uses": (None, table.BOTH, table.BOTH[:1], table.BOTH[1:], (Use.ANY_EXTENDED_KEY_USAGE,)),
        "has_key_ids": (False,),
        "version": (1,),
        "serial": (0, -1, -(2**100), 2**170),
        "days": ((-9, -2), (2, 9)),
        "hash": ("sha1", "sha224", "sha384", "sha512"),
    }.items():
        yield from ((f"{field}={value}", {field: value}) for value in values)
    for kind in ("p384", "p521", "ed25519", "rsa", "rsa1024"):
        yield f"key {kind}", {"key": table.key(kind)}
    for curve in (ec.SECP192R1, ec.SECP224R1, ec.SECP256K1, ec.BrainpoolP256R1):
        yield f"key {curve.name}", {"key": ec.generate_private_key(curve())}
    yield "key ed448", {"key": ed448.Ed448PrivateKey.generate()}
    for limit in (0, 1, 2, -1):
        value = sequence(b"\1\1\xff", integer(limit))
        yield f"path length {limit}", having(19, value, True, is_ca=None)
    yield "path length of no CA", having(19, sequence(integer(0)), is_ca=None)
    yield "CA:TRUE as 1", having(19, sequence(b"\1\1\1"), is_ca=None)
    yield "pinned client", {"is_ca": None, "usage": SIGN | CERT_SIGN, "uses": table.BOTH}
    netscape = bytes.fromhex("6086480186f8420101")
    yield "Netscape CA", having(netscape, b"\3\2\2\4", is_ca=None, usage=None)


def encodings():
    for kind, value in [
        *[(0x13, b"a_b"), (0x13, b"a@b"), (0x13, b"a&*"), (0x0C, b"\xff"), (0x14, b"\xf8"), (0x16, b"\xf8")],
        *[
            (0x1C, b"\0\0\0a"),
            (0x1E, b"\0a"),
            (0x1E, b"\xff\xff"),
            (0x12, b"a"),
            (0x03, b"\0a"),
        ],
    ]:
        yield f"attribute {kind:#x} {value}", with_attribute(kind, value)
    yield "version 2", changing(0, lambda _: element(0xA0, integer(1)))
    yield "version 4", changing(0, lambda _: element(0xA0, integer(3)))
    yield "padded serial", changing(SERIAL, lambda _: b"\2\2\0\1")
    yield "long length", changing(SERIAL, lambda _: b"\2\x81\1\1")
    yield "another inner algorithm", changing(ALGORITHM, lambda one: sequence(content(one), b"\5\0"))
    yield "issuer in lower case", changing(ISSUER, lambda one: one.replace(b"CA k", b"ca k"))
    yield "issuer as IA5", changing(ISSUER, lambda one: one.replace(b"\x55\x04\x03\x0c", b"\x55\x04\x03\x16"))
    for label, change in {"spaces": "CA  k", "Kelvin sign": "CA \u212a"}.items():
        yield (
            f"issuer with {label}",
            changing(ISSUER, lambda one, new=change: table.name(one[13:].decode().replace("CA k", new))),
        )
    for tag, end in ((0x18, b"20490101000000Z"), (0x18, b"20490101000000.5Z"), (0x17, b"491301000000Z")):
        times = sequence(element(0x17, b"200101000000Z"), element(tag, end))
        yield f"valid until {end}", changing(VALIDITY, lambda _, times=times: times)
    yield "compressed key", {"key": table.key("p256"), **changing(KEY, compressed)}


def extensions():
    access = bytes.fromhex("2b06010505070101")
    uri, policy = element(0x86, b"http://a.test/"), sequence(element(0x06, POLICIES[0]))
    values = {
        b"\x2a\x03": b"\5\0",
        access: sequence(sequence(element(0x06, bytes.fromhex("2b06010505073001")), uri)),
        14: element(0x04, b"id"),
        15: b"\3\2\2\x84",
        18: sequence(uri),
        19: sequence(b"\1\1\xff"),
        31: sequence(sequence(element(0xA0, element(0xA0, uri)))),
        32: sequence(policy),
        33: sequence(sequence(content(policy), content(policy))),
        35: sequence(element(0x80, b"id")),
        36: sequence(b"\x80\1\0"),
        37: sequence(element(0x06, b"\x2a\x03")),
        54: integer(0),
    }
    own = {14: {"has_key_ids": False}, 35: {"has_key_ids": False}}
    own |= {15: {"usage": None}, 19: {"is_ca": None}, 37: {"uses": None}}
    for oid, usual in values.items():
        shapes = {"usual": usual, "null": b"\5\0", "empty": b"", "list of null": sequence(b"\5\0")}
        for label, value in shapes.items():
            yield f"extension {oid!r} {label}", having(oid, value, **own.get(oid, {}))
        yield f"extension {oid!r} critical", having(oid, usual, True, **own.get(oid, {}))
        yield f"extension {oid!r} twice", {"more": (extension(oid, usual),) * 2}
    yield "a policy twice", having(32, sequence(policy, policy))
    yield "proxy certificate", having(bytes.fromhex("2b0601050507010e"), sequence(policy), True)
    yield "large identifier", having(b"\x69\x81\x82\x83\x84\x85\x06", b"\5\0")


def names():
    for tag, values in {
        0x82: (
            b"",
            b"*.etcd.test",
            b"a b",
            b"a\0b",
            b"a..b",
            b"a.etcd.test.",
            "\u212a.test".encode(),
            b"o.test",
        ),
        0x81: (b"a@etcd.test", b"a", b"a b@etcd.test", b"\xff@a"),
        0x86: (b"spiffe://etcd.test/a", b"urn:a", b"a://10.0.0.1", b"a://b c", b"%"),
        0x87: (bytes(4), bytes(5), bytes(16)),
        0xA4: (table.name("directory"),),
    }.items():
        yield from ((f"name {tag:#x} {value}", named(element(tag, value))) for value in values)
    yield "critical names", named(critical=True)
    yield "host only as common name", {"names": None, "subject": lambda usual: table.name(HOST)}
    yield "common name elsewhere", {"names": (LOOPBACK,), "subject": lambda usual: table.name("a.other.test")}
    yield "no names", {"names": None}


def constraints():
    loopback = ipaddress.ip_address("127.0.0.0").packed
    for tag, values in {
        0x82: (b"etcd.test", b".etcd.test", b"ETCD.test", HOST.encode(), b"", b"other.test", b"etcd.test."),
        0x81: (b"etcd.test", b"a@etcd.test", b"@etcd.test"),
        0x86: (b"etcd.test", b"10.0.0.1"),
        0x87: (loopback + b"\xff\0\0\0", loopback + b"\xff\0\xff\0", bytes(32), bytes(4)),
        0xA4: (table.name("directory"),),
    }.items():
        for value in values:
            yield f"permits {tag:#x} {value}", limited(0xA0, element(tag, value))
            yield f"excludes {tag:#x} {value}", limited(0xA1, element(tag, value))
    yield "permits a directory, not critical", limited(0xA0, element(0xA4, table.name("a")), critical=False)


def build(label, changes, depth=2, sends_root=False):
    """Return a chain of `depth` CAs, in which the certificate at each place has the fields in `changes`."""
    made = {}

    def make(place, usual):
        fields = dict(changes.get(place, {}))
        fields["subject"] = fields.get("subject", lambda usual: usual)(usual.subject)
        made[place] = replace(usual, **fields)
        return made[place]

    issuer = None
    for place in ("root", "upper", "intermediate") if depth == 3 else ("root", "intermediate")[:depth]:
        issuer = make(place, table.ca(issuer, subject=table.name(f"CA k {place}")))
    leaf = make("leaf", table.Cert(table.name("member"), issuer, names=(x509.DNSName(HOST), LOOPBACK)))
    if "unused" in changes:
        make("unused", table.ca(subject=table.name("CA k unused")))
    sent = [made[place] for place in PLACES if place in made and (place != "root" or sends_root)]
    return Chain(f"{label}, {depth} CAs", sent, [made.get("root", leaf)])


def random_policies(rng):
    def identifiers(count):
        return [element(0x06, one) for one in rng.sample(POLICIES, count)]

    limits = (element(tag, bytes([rng.randrange(3)])) for tag in (0x80, 0x81) if rng.random() < 0.6)
    choices = {
        extension(32, sequence(*map(sequence, identifiers(rng.randint(1, 3))))): 0.9,
        extension(33, sequence(sequence(*identifiers(2)))): 0.2,
        extension(36, sequence(*limits)): 0.5,
        extension(54, integer(rng.randrange(2))): 0.3,
    }
    return {"more": tuple(one for one, chance in choices.items() if rng.random() < chance)}


def chains(rng, combinations):
    """Yield each variant at each place, then random combinations."""
    variants = [*forms(), *encodings(), *extensions(), *names(), *constraints()]
    limits, leaves = list(constraints()), list(names())
    for label, fields in variants:
        for place, depth in (("leaf", 0), ("leaf", 1), ("root", 1), ("leaf", 2), ("intermediate", 2)):
            yield build(f"{place}: {label}", {place: fields}, depth)
        yield build(f"root, sent: {label}", {"root": fields}, sends_root=True)
        yield build(f"unused: {label}", {"unused": fields}, 1)
    for number in range(combinations):
        chosen = {place: rng.choice(variants) for place in rng.sample(PLACES[:4], 2)}
        yield build(
            str({at: one[0] for at, one in chosen.items()}), {at: one[1] for at, one in chosen.items()}, 3
        )
        yield build(f"policies {number}", {place: random_policies(rng) for place in PLACES[:4]}, 3)
        (above, limit), (below, leaf) = rng.choice(limits), rng.choice(leaves)
        yield build(f"{above} above {below}", {rng.choice(("root", "intermediate")): limit, "leaf": leaf})
