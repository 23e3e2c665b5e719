"""Reads the fields of a certificate that decide about access: serial number, names, alternative names.

`cryptography` refuses or misreads certificates that OpenSSL and Go accept: Latin-1 or empty names, unsorted
or repeated attributes, serial number 0. OpenSSL has verified what is read here. The structures are in
RFC 5280, sections 4.1 and 5.1. All functions raise `ValueError` for malformed data.
"""

from __future__ import annotations

import base64
import re
from dataclasses import dataclass

INTEGER, SEQUENCE, VERSION, EXTENSIONS = 0x02, 0x30, 0xA0, 0xA3
T61_STRING, UNIVERSAL_STRING, BMP_STRING = 0x14, 0x1C, 0x1E
# The other string types are UTF-8 or a subset of it.
ENCODINGS = {T61_STRING: "latin-1", UNIVERSAL_STRING: "utf-32-be", BMP_STRING: "utf-16-be"}
ALTERNATIVE_NAME_OID = b"\x55\x1d\x11"

# A tag and its content.
Element = tuple[int, bytes]
# The object identifier and the value of each attribute, in the order of the certificate.
Name = tuple[tuple[bytes, Element], ...]


@dataclass(frozen=True, slots=True)
class Certificate:
    """A certificate in DER and some of its fields."""

    data: bytes
    serial: int
    issuer: Name
    subject: Name
    alternative_names: tuple[Element, ...]


def decode_certificate(data: bytes) -> Certificate:
    """Return the fields of a DER certificate."""
    fields = _signed_fields(data, optional_first=VERSION)
    (_, serial), _, (_, issuer), _, (_, subject), _, *optional = fields
    names: list[Element] = []
    extensions = dict(optional).get(EXTENSIONS)
    for _, extension in _sequence(extensions) if extensions else ():
        (_, oid), *_, (_, value) = _elements(extension)
        if oid == ALTERNATIVE_NAME_OID:
            names += _sequence(value)
    return Certificate(data, int.from_bytes(serial, signed=True), _name(issuer), _name(subject), tuple(names))


def decode_list_issuer(data: bytes) -> Name:
    """Return the issuer of a DER revocation list."""
    _, (_, issuer), *_ = _signed_fields(data, optional_first=INTEGER)
    return _name(issuer)


def decode_text(value: Element, errors: str = "strict") -> str:
    """Return the text of an attribute. Like Go, drop the terminator of a BMPString."""
    tag, content = value
    text = content.decode(ENCODINGS.get(tag, "utf-8"), errors)
    return text.removesuffix("\0") if tag == BMP_STRING else text


def decode_pem(data: bytes, label: str) -> list[bytes]:
    """Return the content of each PEM block whose label matches a pattern. Other text is ignored."""
    blocks = re.findall(f"-----BEGIN {label}-----([^-]*)(-----END )?".encode(), data)
    if not all(end for _, end in blocks):
        raise ValueError("a PEM block is incomplete")
    return [base64.b64decode(content) for content, _ in blocks]


def _signed_fields(data: bytes, optional_first: int) -> list[Element]:
    """Return the fields that the signature covers, without the version."""
    (_, signed), *_ = _sequence(data)
    first, *others = _elements(signed)
    return others if first[0] == optional_first else [first, *others]


def _name(content: bytes) -> Name:
    attributes = (_elements(one) for _, group in _elements(content) for _, one in _elements(group))
    return tuple((oid, value) for (_, oid), value in attributes)


def _sequence(data: bytes) -> list[Element]:
    ((tag, content),) = _elements(data)
    if tag != SEQUENCE:
        raise ValueError(f"expected a DER sequence, found tag {tag}")
    return _elements(content)


def _elements(data: bytes) -> list[Element]:
    elements, position = [], 0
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
