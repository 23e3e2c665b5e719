"""Validates certificate policies along a path (RFC 5280, section 6.1). Like etcd, accepts any policy."""

from collections.abc import Sequence

from etcdpy.net.tls import der
from etcdpy.net.tls.certificates import BadCertificate

_ANY = der.POLICIES + b"\0"
_REQUIRE_POLICY = 0x80
_INHIBIT_MAPPING = 0x81


def lacks_required_policy(path: Sequence[der.Certificate]) -> bool:
    """Return whether the path requires a policy but no policy is valid for the whole path.

    The certificates must be well-formed.

    Raises:
        BadCertificate: a CA maps anyPolicy.
    """
    if len(path) == 1:
        return False
    leaf, *intermediates, _ = path
    # The policies that the next certificate may have. The rest of RFC 5280's policy tree is not needed.
    expected = {_ANY}
    # Each counter holds the number of certificates left before its constraint takes effect.
    until_required = len(path)
    until_no_mapping = until_required
    until_no_any = until_required
    has_policies = True
    for authority in reversed(intermediates):
        is_self_issued = authority.raw_subject == authority.raw_issuer
        expected = _continue(expected, authority, allows_any=until_no_any > 0 or is_self_issued)
        has_policies = has_policies and bool(authority.sequence(der.POLICIES))
        if has_policies:
            expected = _map(expected, authority, is_allowed=until_no_mapping > 0)
        step = 0 if is_self_issued else 1
        limits = dict(authority.sequence(der.POLICY_CONSTRAINTS))
        any_limit = dict(der.decode_elements(authority.extension(der.INHIBIT_ANY_POLICY) or b""))
        until_required = _lower(until_required - step, limits.get(_REQUIRE_POLICY))
        until_no_mapping = _lower(until_no_mapping - step, limits.get(_INHIBIT_MAPPING))
        until_no_any = _lower(until_no_any - step, any_limit.get(der.INTEGER))
    is_required = until_required <= 1 or (_REQUIRE_POLICY, b"\0") in leaf.sequence(der.POLICY_CONSTRAINTS)
    return is_required and not _continue(expected, leaf, allows_any=until_no_any > 0)


def _continue(expected: set[bytes], certificate: der.Certificate, *, allows_any: bool) -> set[bytes]:
    """Return the policies that are valid for the path down to and including `certificate`."""
    own = {der.decode_elements(policy)[0][1] for _, policy in certificate.sequence(der.POLICIES)}
    valid = own - {_ANY} if _ANY in expected else own & expected
    return valid | expected if _ANY in own and allows_any else valid


def _map(valid: set[bytes], authority: der.Certificate, *, is_allowed: bool) -> set[bytes]:
    fields = (der.decode_elements(mapping) for _, mapping in authority.sequence(der.POLICY_MAPPINGS))
    pairs = [(source, target) for (_, source), (_, target), *_ in fields]
    if is_allowed and any(_ANY in pair for pair in pairs):
        raise BadCertificate(f"the CA {authority} maps anyPolicy")
    mapped = {target for source, target in pairs if is_allowed and valid & {source, _ANY}}
    return valid - {source for source, _ in pairs} | mapped


def _lower(counter: int, limit: bytes | None) -> int:
    value = -1 if limit is None else int.from_bytes(limit, signed=True)
    return counter if value < 0 else min(counter, value)
