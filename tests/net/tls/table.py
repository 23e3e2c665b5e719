"""Certificates and bundles as the usual tools make them, and what etcd says about each.

They are written field by field, because `cryptography` refuses to write several of the forms. Each is valid
for 127.0.0.1 and serves as a client's and as a server's certificate.
"""

import datetime
import functools
import ipaddress
import secrets
from dataclasses import dataclass, field, replace

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, padding, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID as Use

from etcdpy.net.tls.der import encode_element as element
from etcdpy.net.tls.files import encode_pem

ACCEPTED, REFUSED = "accepted", "refused"
UTF8, PRINTABLE = 0x0C, 0x13
SIGN, ENCIPHER, DATA, CERT_SIGN, CRL_SIGN = 0x80, 0x20, 0x10, 0x04, 0x02
BOTH = (Use.SERVER_AUTH, Use.CLIENT_AUTH)
LOOPBACK = x509.IPAddress(ipaddress.ip_address("127.0.0.1"))
KEYS = {
    "p256": lambda: ec.generate_private_key(ec.SECP256R1()),
    "p384": lambda: ec.generate_private_key(ec.SECP384R1()),
    "p521": lambda: ec.generate_private_key(ec.SECP521R1()),
    "ed25519": ed25519.Ed25519PrivateKey.generate,
    # These take long to make, so certificates share them.
    "rsa": functools.cache(lambda: rsa.generate_private_key(65537, 2048)),
    "rsa of CA": functools.cache(lambda: rsa.generate_private_key(65537, 2048)),
    "rsa1024": functools.cache(lambda: rsa.generate_private_key(65537, 1024)),
}
RSA_OIDS = {"sha1": "05", "sha224": "0e", "sha256": "0b", "sha384": "0c", "sha512": "0d"}
ECDSA_OIDS = {"sha1": "01", "sha224": "0301", "sha256": "0302", "sha384": "0303", "sha512": "0304"}
PSS_SHA256 = bytes.fromhex(
    "06092a864886f70d01010a3034a00f300d06096086480165030402010500a11c301a06092a864886f70d010108"
    "300d06096086480165030402010500a203020120"
)


def sequence(*parts):
    return element(0x30, b"".join(parts))


def integer(number):
    return element(0x02, number.to_bytes(number.bit_length() // 8 + 1, signed=True))


def name(text, kind=UTF8):
    return sequence(element(0x31, sequence(element(0x06, b"\x55\x04\x03"), element(kind, text.encode()))))


def extension(oid, value, critical=False):
    """`oid` is the last number of a standard extension, or all bytes."""
    oid = b"\x55\x1d" + bytes([oid]) if isinstance(oid, int) else oid
    value = value if isinstance(value, bytes) else value.public_bytes()
    return sequence(element(0x06, oid), element(0x01, b"\xff") if critical else b"", element(0x04, value))


@dataclass(frozen=True)
class Cert:
    """A certificate with the extensions that cfssl and Go write. None leaves one out."""

    subject: bytes
    issuer: Cert | None = None
    key: object = field(default_factory=KEYS["p256"])
    is_ca: bool | None = False
    path_length: int | None = None
    usage: int | None = SIGN | ENCIPHER
    uses: tuple | None = BOTH
    names: tuple | None = (LOOPBACK,)
    has_key_ids: bool = True
    names_issuer_serial: bool = False
    more: tuple = ()
    version: int = 3
    serial: int = field(default_factory=lambda: secrets.randbits(120))
    days: tuple = (-1, 30)
    hash: str = "sha256"
    is_pss: bool = False
    edit: object = list
    """Changes the list of the signed fields."""

    @functools.cached_property
    def pem(self):
        signer = self.issuer or self
        algorithm, sign = self._signer(signer.key)
        now = datetime.datetime.now(datetime.UTC)
        times = (now + datetime.timedelta(days) for days in self.days)
        extensions = b"".join(self._extensions(signer)) if self.version == 3 else b""
        fields = (
            element(0xA0, integer(2)) if self.version == 3 else b"",
            integer(self.serial),
            algorithm,
            signer.subject,
            sequence(*(element(0x17, f"{time:%y%m%d%H%M%SZ}".encode()) for time in times)),
            self.subject,
            self.key.public_key().public_bytes(
                serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
            ),
            element(0xA3, sequence(extensions)) if extensions else b"",
        )
        signed = sequence(*self.edit(fields))
        return encode_pem("CERTIFICATE", sequence(signed, algorithm, element(0x03, b"\0" + sign(signed))))

    def _extensions(self, signer):
        if self.is_ca is not None:
            yield extension(19, x509.BasicConstraints(self.is_ca, self.path_length), critical=True)
        if self.usage is not None:
            unused = (self.usage & -self.usage).bit_length() - 1
            yield extension(15, element(0x03, bytes([unused, self.usage])), critical=True)
        if self.uses is not None:
            yield extension(37, x509.ExtendedKeyUsage(self.uses))
        if self.names is not None:
            yield extension(17, x509.SubjectAlternativeName(self.names))
        if self.has_key_ids:
            own, signers = (
                x509.SubjectKeyIdentifier.from_public_key(x.key.public_key()) for x in (self, signer)
            )
            yield extension(14, own)
            serial = element(0xA1, element(0xA4, signer.subject)) + b"\x82" + integer(signer.serial)[1:]
            yield extension(35, sequence(element(0x80, signers.digest), serial * self.names_issuer_serial))
        yield from self.more

    def _signer(self, key):
        digest = getattr(hashes, self.hash.upper())()
        if isinstance(key, ed25519.Ed25519PrivateKey):
            return sequence(element(0x06, b"\x2b\x65\x70")), key.sign
        if isinstance(key, ed448.Ed448PrivateKey):
            return sequence(element(0x06, b"\x2b\x65\x71")), key.sign
        if isinstance(key, ec.EllipticCurvePrivateKey):
            oid = bytes.fromhex("2a8648ce3d04" + ECDSA_OIDS[self.hash])
            return sequence(element(0x06, oid)), lambda data: key.sign(data, ec.ECDSA(digest))
        if self.is_pss:
            pss = padding.PSS(padding.MGF1(digest), digest.digest_size)
            return sequence(PSS_SHA256), lambda data: key.sign(data, pss, digest)
        oid = bytes.fromhex("2a864886f70d0101" + RSA_OIDS[self.hash])
        return sequence(element(0x06, oid), b"\5\0"), lambda data: key.sign(data, padding.PKCS1v15(), digest)

    def key_pem(self, form="PKCS8"):
        form = getattr(serialization.PrivateFormat, form)
        return self.key.private_bytes(serialization.Encoding.PEM, form, serialization.NoEncryption())


@dataclass(frozen=True)
class Case:
    """The content of the three files. `reason` is a part of the refusal."""

    cert: bytes
    key: bytes
    ca: bytes
    verdict: str = ACCEPTED
    reason: str = ""

    def write(self, directory):
        """Return the paths of certificate, key and CA file."""
        directory.mkdir(exist_ok=True, parents=True)
        paths = [directory / one for one in ("cert.pem", "key.pem", "ca.pem")]
        for path, content in zip(paths, (self.cert, self.key, self.ca), strict=True):
            path.write_bytes(content)
        return paths


def ca(issuer=None, **fields):
    """Return a CA with a name of its own, so that one CA file can hold those of all cases."""
    usual = {"is_ca": True, "usage": CERT_SIGN | CRL_SIGN, "uses": None, "names": None}
    return Cert(**{"subject": name(f"CA {secrets.token_hex(4)}"), "issuer": issuer, **usual, **fields})


def case(verdict=ACCEPTED, reason="", *, by=None, sent=None, trusted=None, key_form="PKCS8", **fields):
    """Return a leaf of the CA `by`. By default the root is trusted and the intermediate CAs are sent."""
    above = [by or ca()]
    while above[-1].issuer is not None:
        above.append(above[-1].issuer)
    leaf = Cert(**{"subject": name("member"), "issuer": above[0], **fields})
    chain, roots = above[:-1] if sent is None else sent, above[-1:] if trusted is None else trusted
    cert, bundle = (b"".join(one.pem for one in group) for group in ([leaf, *chain], roots))
    return Case(cert, leaf.key_pem(key_form), bundle, verdict, reason)


def constrained(permitted=None, excluded=None, issuer=None):
    return ca(issuer, more=(extension(30, x509.NameConstraints(permitted, excluded), critical=True),))


def key(kind):
    return KEYS[kind]()


def by_tools():
    bare = {"is_ca": None, "usage": None, "uses": None, "has_key_ids": False}
    old = {"key": key("rsa"), "key_form": "TraditionalOpenSSL"}
    twin, rsa_twin = ca(), ca(key=key("rsa of CA"))
    root = ca()
    issuing = ca(root)
    hosts = (x509.DNSName("localhost"), x509.DNSName("*.etcd.default.svc"), LOOPBACK)
    netscape = extension(bytes.fromhex("6086480186f8420101"), b"\x03\x02\x06\x40")
    alone = Cert(name("alone"))
    return {
        "cfssl: ECDSA": case(key_form="TraditionalOpenSSL"),
        "cfssl: RSA with SHA-512": case(by=ca(key=key("rsa of CA"), path_length=2), hash="sha512", **old),
        "cfssl: the subject of its CA": case(by=rsa_twin, subject=rsa_twin.subject, has_key_ids=False, **old),
        "cfssl: the subject of its CA, which is sent": case(
            by=twin, subject=twin.subject, has_key_ids=False, sent=[twin]
        ),
        "cfssl: an empty host": case(names=(x509.DNSName(""), LOOPBACK)),
        "cfssl: no signing usage": case(usage=ENCIPHER | DATA, **old),
        "cfssl: any usage": case(uses=(Use.ANY_EXTENDED_KEY_USAGE,)),
        "cfssl: intermediate CA with any usage": case(by=ca(ca(), uses=(Use.ANY_EXTENDED_KEY_USAGE,))),
        "kubeadm": case(by=ca(key=key("rsa of CA"), usage=SIGN | ENCIPHER | CERT_SIGN), names=hosts, **old),
        "kubeadm: CA with serial 0": case(by=ca(serial=0, names=(x509.DNSName("etcd-ca"),))),
        "cert-manager: no subject": case(subject=sequence(), uses=None),
        "cert-manager: issuing CA": case(by=ca(ca())),
        "cert-manager: ca.crt is the issuing CA": case(by=issuing, trusted=[issuing]),
        "cert-manager: Ed25519": case(by=ca(key=key("ed25519")), key=key("ed25519")),
        "cert-manager: P-384": case(by=ca(key=key("p384")), key=key("p384"), hash="sha384"),
        "cert-manager: P-521": case(by=ca(key=key("p521")), key=key("p521"), hash="sha512"),
        "cert-manager: SPIFFE": case(names=(x509.UniformResourceIdentifier("spiffe://a/b"), LOOPBACK)),
        "openssl: only alternative names": case(**bare),
        "openssl: CA of version 1": case(by=ca(version=1), has_key_ids=False),
        "openssl: CA without key usage": case(by=ca(usage=None)),
        "openssl: self-signed and trusted": Case(alone.pem, alone.key_pem(), alone.pem),
        "openssl: serial 0": case(serial=0),
        "openssl: RSA 1024": case(key=key("rsa1024")),
        "openssl: RSA-PSS signature": case(by=ca(key=key("rsa of CA")), is_pss=True),
        "openssl: Netscape type": case(more=(netscape,)),
        "openssl: a CA as leaf": case(is_ca=True, usage=None),
        "openssl: names the serial of a renewed CA": case(
            by=root, names_issuer_serial=True, trusted=[replace(root, serial=7)]
        ),
    }


def bundles():
    first, second, third = (ca(has_key_ids=False) for _ in range(3))
    root, other = ca(), ca()
    middle = ca(ca(root))
    plain = case()
    local = [x509.DNSName("etcd.test"), x509.IPAddress(ipaddress.ip_network("127.0.0.0/8"))]
    return {
        "two CAs of one name": case(
            by=first, has_key_ids=False, trusted=[replace(first, key=key("p256")), first]
        ),
        "an expired CA before its renewal": case(by=second, trusted=[replace(second, days=(-9, -2)), second]),
        "an intermediate CA with the root's name": case(
            by=ca(third, subject=third.subject, has_key_ids=False), has_key_ids=False
        ),
        "the root is sent": case(by=middle, sent=[middle, middle.issuer, root]),
        "intermediate CAs in the wrong order": case(by=middle, sent=[middle.issuer, other, middle]),
        "intermediate CAs only in the CA file": case(
            by=middle, sent=[], trusted=[root, middle.issuer, middle]
        ),
        "an expired intermediate CA is sent, too": case(
            by=middle, sent=[replace(middle, days=(-9, -2)), middle, middle.issuer]
        ),
        "cross-signed CA": case(by=other, sent=[replace(other, issuer=root)], trusted=[root]),
        "within name constraints": case(by=constrained(local), names=(x509.DNSName("a.etcd.test"), LOOPBACK)),
        "common name outside name constraints": case(by=constrained(local), subject=name("a.other.test")),
        "CRLF, blank lines and text": Case(
            *(b"text\r\n" + one.replace(b"\n", b"\r\n\r\n") for one in (plain.cert, plain.key, plain.ca))
        ),
        "key and certificate in one file": Case(plain.key + plain.cert, plain.key + plain.cert, plain.ca),
    }


def flawed():
    """Return the chains that OpenSSL accepts and etcd refuses."""
    printable = ca(subject=name("Printable CA", PRINTABLE))
    explicit_policy = extension(36, x509.PolicyConstraints(0, None), critical=True)
    return {
        "negative serial": case(REFUSED, "negative", serial=-5),
        "SHA-224": case(REFUSED, "SHA-224", by=ca(key=key("rsa of CA")), hash="sha224"),
        "root without CA:TRUE": case(REFUSED, "lacks CA:TRUE", by=ca(is_ca=None)),
        "issuer in another string type": case(
            REFUSED,
            "another case",
            by=replace(printable, subject=name("Printable CA")),
            trusted=[printable],
        ),
        "issuer in another case": case(
            REFUSED,
            "another case",
            by=replace(printable, subject=name("printable  ca")),
            trusted=[printable],
        ),
        "a required policy is missing": case(REFUSED, "policy", by=ca(ca(), more=(explicit_policy,))),
    }


def refused():
    root, past, future = ca(), (-9, -2), (2, 9)
    forged = replace(root, key=key("p256"))
    odd = {"uses": (Use.ANY_EXTENDED_KEY_USAGE,), "usage": ENCIPHER | SIGN}
    elsewhere = [x509.IPAddress(ipaddress.ip_network("10.0.0.0/8"))]
    secret = [x509.DNSName("secret.etcd.test")]
    stranger = Cert(root.subject)
    return {
        "unknown CA": case(REFUSED, "unknown authority", trusted=[root]),
        "unknown CA that is sent": case(REFUSED, "another key", by=forged, sent=[forged], trusted=[root]),
        "unusual leaf with a forged signature": case(
            REFUSED, "another key", by=forged, trusted=[root], **odd
        ),
        "self-signed with the name of the CA": Case(
            stranger.pem, stranger.key_pem(), root.pem, REFUSED, "key"
        ),
        "missing intermediate CA": case(REFUSED, "unknown authority", by=ca(root), sent=[]),
        "expired": case(REFUSED, "has expired", days=past),
        "not valid yet": case(REFUSED, "not valid before", days=future),
        "expired intermediate CA": case(REFUSED, "has expired", by=ca(root, days=past), **odd),
        "expired root": case(REFUSED, "has expired", by=ca(ca(days=past))),
        "signed by a leaf": case(REFUSED, "lacks CA:TRUE", by=Cert(name("leaf"), root, usage=None)),
        "signed by a leaf without constraints": case(
            REFUSED, "lacks CA:TRUE", by=ca(root, is_ca=None, usage=None)
        ),
        "signed by a leaf of version 1": case(REFUSED, "lacks CA:TRUE", by=ca(root, version=1)),
        "CA that may not sign": case(REFUSED, "keyCertSign", by=ca(root, usage=SIGN)),
        "path too long": case(REFUSED, "path length", by=ca(ca(path_length=0))),
        "for e-mail only": case(REFUSED, "extended key usage", uses=(Use.EMAIL_PROTECTION,)),
        "CA for e-mail only": case(REFUSED, "extended key usage", by=ca(root, uses=(Use.EMAIL_PROTECTION,))),
        "address outside name constraints": case(
            REFUSED, "forbid '127.0.0.1'", by=ca(constrained(elsewhere))
        ),
        "host outside name constraints": case(
            REFUSED,
            "forbid",
            by=constrained(secret, issuer=root),
            names=(x509.DNSName("xsecret.etcd.test"), LOOPBACK),
        ),
        "wildcard over an excluded name": case(
            REFUSED, "forbid", by=constrained(None, secret), names=(x509.DNSName("*.etcd.test"), LOOPBACK)
        ),
        "e-mail address outside name constraints": case(
            REFUSED,
            "forbid",
            by=constrained([x509.RFC822Name("a.test")]),
            names=(x509.RFC822Name("x@b.test"), LOOPBACK),
        ),
        "URI outside name constraints": case(
            REFUSED,
            "forbid",
            by=constrained([x509.UniformResourceIdentifier("a.test")]),
            names=(x509.UniformResourceIdentifier("spiffe://b.test/x"), LOOPBACK),
        ),
        "SHA-1": case(REFUSED, "SHA-1", by=ca(key=key("rsa of CA")), hash="sha1"),
        "CA with a short key": case(REFUSED, "key", by=ca(root, key=ec.generate_private_key(ec.SECP192R1()))),
        "unknown critical extension": case(
            REFUSED, "critical", more=(extension(b"\x2a\x03", b"\5\0", True),)
        ),
    }


@functools.cache
def cases():
    return by_tools() | bundles() | flawed() | refused()
