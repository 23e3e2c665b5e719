"""Checks that Go could parse a certificate.

The `der` module is more lenient than Go, so that error messages can name the certificate. etcd rejects a
connection if it cannot parse every certificate that was sent, including those that the path does not use.
"""

import re

from etcdpy.net.tls import der
from etcdpy.net.tls.certificates import BadCertificate, FlawedChain
from etcdpy.net.tls.identity import COMMON_NAME_OID
from etcdpy.net.tls.name_constraints import KINDS, NAME_CONSTRAINTS_OID, read_constraints
from etcdpy.net.tls.signatures import check_key_encoding

_SET = 0x31
_FIRST = 0x80
_SECOND = 0x81
# The maximum DER nesting depth that Go parses in a certificate.
_DEPTH_MAX = 6
_ISSUER_ACCESS = bytes.fromhex("2b06010505070101")
_MAY_BE_CRITICAL = frozenset(
    {der.KEY_USAGE, der.BASIC_CONSTRAINTS, der.CRL_POINTS, der.EXTENDED_KEY_USAGE}
    | {der.POLICIES, der.POLICY_MAPPINGS, der.POLICY_CONSTRAINTS, der.INHIBIT_ANY_POLICY}
)
# For each extension that Go reads: its DER tag, and the tag of its items if it is a list.
_SHAPES: dict[bytes, tuple[int, int | None]] = {
    der.KEY_ID: (der.OCTET_STRING, None),
    der.KEY_USAGE: (der.BIT_STRING, None),
    der.ALTERNATIVE_NAME_OID: (der.SEQUENCE, None),
    der.BASIC_CONSTRAINTS: (der.SEQUENCE, None),
    NAME_CONSTRAINTS_OID: (der.SEQUENCE, None),
    der.CRL_POINTS: (der.SEQUENCE, der.SEQUENCE),
    der.POLICIES: (der.SEQUENCE, der.SEQUENCE),
    der.POLICY_MAPPINGS: (der.SEQUENCE, der.SEQUENCE),
    der.ISSUER_KEY_ID: (der.SEQUENCE, None),
    der.POLICY_CONSTRAINTS: (der.SEQUENCE, None),
    der.EXTENDED_KEY_USAGE: (der.SEQUENCE, der.OID),
    der.INHIBIT_ANY_POLICY: (der.INTEGER, None),
    _ISSUER_ACCESS: (der.SEQUENCE, der.SEQUENCE),
}
# The characters allowed in a name, by ASN.1 string type: UTF8, Numeric, Printable, T61, IA5 and BMP.
_STRINGS = {
    tag: re.compile(pattern, re.DOTALL)
    for tag, pattern in {
        0x0C: ".*",
        0x12: "[0-9 ]*",
        0x13: "[A-Za-z0-9 '()+,./:=?*&-]*",
        0x14: ".*",
        0x16: "[\0-\x7f]*",
        0x1E: "[\0-\ufdcf\ufdf0-\ufffd]*",
    }.items()
}
# The other types that OpenSSL can read in a name.
_OTHER_VALUES = (*der.BINARY_VALUES, der.UNIVERSAL_STRING)
_URI = re.compile(
    r"(?P<scheme>[A-Za-z][A-Za-z0-9+.-]*:)?(//(?P<authority>[^/?#]*))?(?P<path>[^?#]*)"
    r"(\?[^#]*)?(#(?P<fragment>.*))?"
)
_URI_HOST = re.compile(r"(\[[^] ]*\]|[^ \\^`{|}:]*)(:[0-9]*)?")


def check_syntax(certificate: der.Certificate) -> None:
    """Raise `BadCertificate` if Go cannot parse the certificate."""
    if certificate.serial < 0:
        raise FlawedChain(f"certificate {certificate} is malformed: its serial number is negative")
    try:
        _check_encoding(certificate.data)
        if not 1 <= certificate.version <= 3:
            raise ValueError("its version is invalid")
        (_, signed), algorithm, _ = der.decode_sequence(certificate.data)
        if algorithm not in der.decode_elements(signed)[1:3]:
            raise ValueError("it names two different algorithms for its signature")
        check_key_encoding(certificate)
        _check_names(certificate)
        if len({extension.oid for extension in certificate.extensions}) < len(certificate.extensions):
            raise ValueError("an extension is repeated")
        for extension in certificate.extensions:
            _check_extension(extension)
        read_constraints(certificate)
    except ValueError as error:
        raise BadCertificate(f"certificate {certificate} is malformed: {error}") from error


def check_critical_extensions(certificate: der.Certificate) -> None:
    """Raise `BadCertificate` if a well-formed certificate has a critical extension unknown to Go."""
    known = set(_MAY_BE_CRITICAL)
    if any(kind in KINDS for kind, _ in certificate.alternative_names):
        known.add(der.ALTERNATIVE_NAME_OID)
    if all(kind in KINDS for group in read_constraints(certificate) for kind, _ in group):
        known.add(NAME_CONSTRAINTS_OID)
    if any(extension.is_critical and extension.oid not in known for extension in certificate.extensions):
        raise BadCertificate(f"certificate {certificate} has a critical extension that is not supported")


def _check_encoding(data: bytes, depth: int = _DEPTH_MAX) -> None:
    """Raise `ValueError` for encodings that are valid BER but not valid DER."""
    elements = der.decode_elements(data)
    if sum(len(der.encode_element(*element)) for element in elements) != len(data):
        raise ValueError("a length is not in DER")
    for tag, content in elements:
        if tag == der.BOOLEAN and content not in (b"\0", b"\xff"):
            raise ValueError("a boolean is not in DER")
        if tag == der.INTEGER and re.match(rb"\Z|\x00[\x00-\x7f]|\xff[\x80-\xff]", content):
            raise ValueError("a number is not in DER")
        if tag == der.OID and re.search(rb"\A\Z|(\A|[\x00-\x7f])\x80|[\x80-\xff]\Z", content):
            raise ValueError("an object identifier is not in DER")
        if tag == der.BIT_STRING and not _is_bit_string(content):
            raise ValueError("a bit string is not in DER")
        if tag in (der.SEQUENCE, _SET, der.VERSION, der.EXTENSIONS) and depth:
            _check_encoding(content, depth - 1)


def _is_bit_string(content: bytes) -> bool:
    if len(content) < 2:
        return content == b"\0"
    return content[0] < 8 and not content[-1] % (1 << content[0])


def _check_names(certificate: der.Certificate) -> None:
    for oid, value in certificate.subject + certificate.issuer:
        if value[0] in _STRINGS:
            if not _STRINGS[value[0]].fullmatch(der.decode_text(value)):
                raise ValueError("a name has a character that its string type forbids")
        # Go 1.27 ignores a value of another type. For a common name, the one before it would then count,
        # and could name another user than the CA has meant. So that case is refused, as by earlier Go.
        elif value[0] not in _OTHER_VALUES or oid == COMMON_NAME_OID:
            raise ValueError("a name has a value of an unusual type; issue it again with UTF8String")
        _check_size(oid)
    names = [(kind, name) for kind, name in certificate.alternative_names if kind in KINDS]
    if not all(len(name) in (4, 16) if kind == der.IP_ADDRESS else name.isascii() for kind, name in names):
        raise ValueError("an alternative name is invalid")
    if not all(_is_uri(name.decode()) for kind, name in names if kind == der.URI):
        raise ValueError("an alternative name is not a valid URI")


def _check_size(oid: bytes) -> None:
    if re.search(rb"[\x80-\xff]{5}|[\x88-\xff][\x80-\xff]{3}", oid):
        raise ValueError("an object identifier has a number of more than 31 bits")


def _check_extension(extension: der.Extension) -> None:
    oid = extension.oid
    _check_size(oid)
    if oid not in _SHAPES:
        return
    if extension.is_critical and oid in (der.KEY_ID, der.ISSUER_KEY_ID, _ISSUER_ACCESS):
        raise ValueError("a key identifier or the authority information access is marked as critical")
    wanted, item_tag = _SHAPES[oid]
    (tag, content), *_ = der.decode_elements(extension.value)
    _check_encoding(extension.value, depth=2)
    items = der.decode_elements(content) if tag == der.SEQUENCE else []
    if (
        tag != wanted
        or any(item_tag not in (None, found_tag) for found_tag, _ in items)
        or not _has_fields(oid, items)
    ):
        raise ValueError(f"the extension with the identifier {oid.hex()} is invalid")
    if oid == der.EXTENDED_KEY_USAGE:
        for _, usage in items:
            _check_size(usage)


def _has_fields(oid: bytes, items: list[der.Element]) -> bool:
    """Return whether the items of an extension have the fields that Go reads."""
    if oid == der.BASIC_CONSTRAINTS:
        return all(len(value) <= 8 and value[0] < 0x80 for tag, value in items if tag == der.INTEGER)
    if oid == der.POLICY_CONSTRAINTS:
        return all(1 <= len(value) <= 8 for tag, value in items if tag in (_FIRST, _SECOND))
    if _SHAPES[oid][1] != der.SEQUENCE:
        return True
    lists = [der.decode_elements(content) for _, content in items]
    if oid == der.CRL_POINTS:  # a distribution point name must be a fullName
        return all(name[:1] == b"\xa0" for fields in lists for tag, name in fields[:1] if tag == 0xA0)
    count = 2 if oid == der.POLICY_MAPPINGS else 1
    if any([tag for tag, _ in fields[:count]] != [der.OID] * count for fields in lists):
        return False
    return oid != der.POLICIES or len({fields[0] for fields in lists}) == len(lists)


def _is_uri(text: str) -> bool:
    """Return whether Go would parse a URI: no control characters; a valid scheme, escapes, host and port."""
    parts = _URI.fullmatch(text)
    if parts is None or re.search(r"[\0-\x1f\x7f]", text):
        return False
    authority = parts["authority"]
    path = parts["path"]
    if authority is None and not path.startswith("/"):
        if parts["scheme"]:
            path = ""  # opaque, as in urn:x
        elif ":" in path.partition("/")[0]:
            return False
    if re.search("%(?![0-9A-Fa-f]{2})", f"{authority or ''} {path} {parts['fragment'] or ''}"):
        return False
    host = (authority or "").rpartition("@")[2]
    return not host or (_URI_HOST.fullmatch(host) is not None and all(host.split(".")))
