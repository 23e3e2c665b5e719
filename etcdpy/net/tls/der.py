"""Parses the fields of DER certificates and revocation lists.

`cryptography` rejects or misreads some certificates that OpenSSL and Go accept: Latin-1 or empty names,
unsorted or repeated attributes, serial number 0. The structures are defined in RFC 5280, sections 4.1 and
5.1. All functions raise `ValueError` for malformed data.
"""

import base64
import datetime
import re
from dataclasses import dataclass, field

BOOLEAN = 0x01
INTEGER = 0x02
OCTET_STRING = 0x04
OID = 0x06
SEQUENCE = 0x30
VERSION = 0xA0
EXTENSIONS = 0xA3
BIT_STRING = 0x03
T61_STRING = 0x14
UTC_TIME = 0x17
UNIVERSAL_STRING = 0x1C
BMP_STRING = 0x1E
# Tags of the subject alternative name types.
EMAIL_ADDRESS = 0x81
DNS_NAME = 0x82
URI = 0x86
IP_ADDRESS = 0x87
# Text encoding by ASN.1 string type. All other string types are UTF-8 or a subset of it.
ENCODINGS = {T61_STRING: "latin-1", UNIVERSAL_STRING: "utf-32-be", BMP_STRING: "utf-16-be"}
# The types of a name's attributes that are no text.
BINARY_VALUES = (BIT_STRING, SEQUENCE)
ALTERNATIVE_NAME_OID = b"\x55\x1d\x11"
KEY_ID, KEY_USAGE, BASIC_CONSTRAINTS, CRL_POINTS, POLICIES, POLICY_MAPPINGS = (
    b"\x55\x1d" + bytes([last]) for last in (14, 15, 19, 31, 32, 33)
)
ISSUER_KEY_ID, POLICY_CONSTRAINTS, EXTENDED_KEY_USAGE, INHIBIT_ANY_POLICY = (
    b"\x55\x1d" + bytes([last]) for last in (35, 36, 37, 54)
)
NETSCAPE_TYPE = bytes.fromhex("6086480186f8420101")
# Key usages.
DIGITAL_SIGNATURE = 0x80
CERTIFICATE_SIGNING = 0x04
# Extended key usages.
SERVER_AUTH, CLIENT_AUTH, ANY_USAGE = map(bytes.fromhex, ("2b06010505070301", "2b06010505070302", "551d2500"))
ATTRIBUTE_NAMES = {b"\x55\x04\x03": "CN", b"\x55\x04\x0a": "O", b"\x55\x04\x0b": "OU"}
_TIME = re.compile(rb"(\d{4})(\d\d)(\d\d)(\d\d)(\d\d)(\d\d)Z")

# A DER element: its tag and its content.
Element = tuple[int, bytes]
# A distinguished name: the OID and value of each attribute, in certificate order.
Name = tuple[tuple[bytes, Element], ...]


@dataclass(frozen=True, slots=True)
class Extension:
    """A certificate extension. `value` is a single DER element."""

    oid: bytes
    is_critical: bool
    value: bytes


@dataclass(frozen=True, slots=True)
class Certificate:
    """A DER certificate and its parsed fields. `str()` returns its subject, for use in messages."""

    data: bytes
    version: int = field(compare=False)
    serial: int = field(compare=False)
    issuer: Name = field(compare=False)
    subject: Name = field(compare=False)
    raw_issuer: bytes = field(compare=False)
    raw_subject: bytes = field(compare=False)
    not_before: datetime.datetime = field(compare=False)
    not_after: datetime.datetime = field(compare=False)
    public_key: bytes = field(compare=False)
    """The SubjectPublicKeyInfo in DER."""
    extensions: tuple[Extension, ...] = field(compare=False)
    alternative_names: tuple[Element, ...] = field(compare=False)

    def extension(self, oid: bytes) -> bytes | None:
        """Return the value of an extension, or None if the certificate does not have it."""
        return next((extension.value for extension in self.extensions if extension.oid == oid), None)

    def sequence(self, oid: bytes) -> list[Element]:
        """Return the elements of a SEQUENCE extension, or an empty list if the extension is absent."""
        value = self.extension(oid)
        return [] if value is None else decode_sequence(value)

    def flags(self, oid: bytes) -> int | None:
        """Return the first eight bits of a BIT STRING extension, or None if the extension is absent."""
        value = self.extension(oid)
        if value is None:
            return None
        ((_, bits),) = decode_elements(value)
        return int.from_bytes(bits[1:2])

    def __str__(self) -> str:
        return f'"{name_text(self.subject)}"'


def decode_certificate(data: bytes) -> Certificate:
    """Return the fields of a DER certificate."""
    (_, signed), _, _ = decode_sequence(data)
    first, *others = decode_elements(signed)
    has_version = first[0] == VERSION
    version = _version(first[1]) if has_version else 1
    fields = others if has_version else [first, *others]
    (_, serial), _, (_, issuer), (_, validity), (_, subject), public_key, *optional = fields
    not_before, not_after = map(_time, decode_elements(validity))
    listed = dict(optional).get(EXTENSIONS) if version >= 3 else None  # as in Go
    extensions = tuple(_extension(encoded) for _, encoded in decode_sequence(listed)) if listed else ()
    names = (
        decode_sequence(extension.value) for extension in extensions if extension.oid == ALTERNATIVE_NAME_OID
    )
    return Certificate(
        data=data,
        version=version,
        serial=int.from_bytes(serial, signed=True),
        issuer=_name(issuer),
        subject=_name(subject),
        raw_issuer=issuer,
        raw_subject=subject,
        not_before=not_before,
        not_after=not_after,
        public_key=encode_element(*public_key),
        extensions=extensions,
        alternative_names=tuple(name for group in names for name in group),
    )


def name_text(name: Name) -> str:
    """Format the CN, O and OU attributes of a distinguished name for use in messages."""
    known = [(ATTRIBUTE_NAMES[oid], value) for oid, value in name if oid in ATTRIBUTE_NAMES]
    text = ",".join(f"{label}={decode_text(value, 'replace')}" for label, value in known)
    return "".join(character if character.isprintable() else "?" for character in text[:200])


def decode_list_issuer(data: bytes) -> Name:
    """Return the issuer of a DER revocation list."""
    (_, signed), *_ = decode_sequence(data)
    first, *others = decode_elements(signed)
    _, (_, issuer), *_ = others if first[0] == INTEGER else [first, *others]
    return _name(issuer)


def decode_text(value: Element, errors: str = "strict") -> str:
    """Return the text of an attribute. Like Go, drop the terminator of a BMPString."""
    tag, content = value
    text = content.decode(ENCODINGS.get(tag, "utf-8"), errors)
    return text.removesuffix("\0") if tag == BMP_STRING else text


def decode_pem(data: bytes, label: str) -> list[bytes]:
    """Return the content of each PEM block whose label matches the regex `label`. Ignore other text."""
    blocks = re.findall(f"-----BEGIN {label}-----([^-]*)(-----END )?".encode(), data)
    if not all(end for _, end in blocks):
        raise ValueError("a PEM block is incomplete")
    return [base64.b64decode(content) for content, _ in blocks]


def decode_sequence(data: bytes) -> list[Element]:
    """Return the elements of a DER sequence. `data` includes the sequence's tag and length."""
    ((tag, content),) = decode_elements(data)
    if tag != SEQUENCE:
        raise ValueError(f"expected a DER sequence, found tag {tag}")
    return decode_elements(content)


def decode_elements(data: bytes) -> list[Element]:
    """Split `data` into consecutive DER elements."""
    elements = []
    position = 0
    while position < len(data):
        tag, length = data[position : position + 2]
        position += 2
        if length == 0x80 or tag & 0x1F == 0x1F:
            raise ValueError("a DER element has an indefinite length or a long tag")
        if length > 0x80:
            start, position = position, position + length - 0x80
            length = int.from_bytes(data[start:position])
        if position + length > len(data):
            raise ValueError("a DER element is truncated")
        elements.append((tag, data[position : position + length]))
        position += length
    return elements


def encode_element(tag: int, content: bytes) -> bytes:
    """Encode a tag and its content as a DER element."""
    size = len(content)
    digits = size.to_bytes((size.bit_length() + 7) // 8)
    return (bytes([tag, size]) if size < 0x80 else bytes([tag, 0x80 + len(digits)]) + digits) + content


def _version(content: bytes) -> int:
    ((_, number),) = decode_elements(content)
    return int.from_bytes(number) + 1


def _name(content: bytes) -> Name:
    groups = (decode_elements(group) for _, group in decode_elements(content))
    attributes = (decode_elements(attribute) for group in groups for _, attribute in group)
    return tuple((oid, value) for (_, oid), value in attributes)


def _time(element: Element) -> datetime.datetime:
    tag, text = element
    century = b"" if tag != UTC_TIME else b"20" if text < b"50" else b"19"
    found = _TIME.fullmatch(century + text)
    if found is None:
        raise ValueError("a time is malformed")
    year, month, day, hour, minute, second = map(int, found.groups())
    return datetime.datetime(year, month, day, hour, minute, second, tzinfo=datetime.UTC)


def _extension(content: bytes) -> Extension:
    (_, oid), *flags, (_, value) = decode_elements(content)
    return Extension(oid, any(any(flag) for _, flag in flags), value)
