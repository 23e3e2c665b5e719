"""The order of the permissions in a role, compared with the result of Go's `sort.Sort`."""

import string

import pytest

from etcdpy.proto.auth_pb2 import Permission
from etcdpy.state.auth.permission_order import sort_permissions

pytestmark = pytest.mark.land

GRANT_NAMES = string.digits + string.ascii_uppercase + string.ascii_lowercase
# The keys of the grants, and the names of the grants in the order of Go 1.26.
GRANTS = [
    ("cbcbccccabac", "8A139024567B"),
    ("aaabbabcacaac", "01258AB34679C"),
    ("bdcbdbabdbbaabbbbccb", "6BC5G73A0D9FEJHI2148"),
    (
        "effbbfbdcacdbbcaccgeeaeffcaccgcdf",
        "9FLQC346DUHAP8REGSB7VJ0KM125NOWIT",
    ),
    (
        "babbaababbabbbabaaaaabbbbbabbabaabbabbabbbaaabbaa",
        "K457AEGH1JIQTVWZcghilmXMY69RPCUDSL2Fab8defOB3jk0N",
    ),
    (
        "bjigadljfehkgcakahfdcljckgbcgfcagechjcihhllfheehg",
        "V4GEQ0DRNUKYb5J9Xjk8IThCPSW3mAHlZdiec271aMBFO6Lfg",
    ),
    (
        "badebfdcbadceeecacfefacceffcdcffccfbeadeccfcdceffcccfcfdcbfd",
        "L91Gb840ZvfTBFNRWj7XeHhMnoprucAS2i6txDEdaCO3JkPIKYgV5QUlmqsw",
    ),
    # Partitions of these are unbalanced, so Go scatters some elements.
    (
        "acccaaaaadaccaaaaaccaaacccacaaacaaaaccaacaaadaaac",
        "8QcD0XGA657MTLEfZdSFYH4KUgkhWjlVaONIbCe21PBJ3Rm9i",
    ),
    (
        "bbcbccbbccbccbcbbcbbbbcbbbcbcccbbcbbbbbbcbcbbcbcb",
        "kVbI0NDGPAKJ3YWfZO1RdL7c6haiFm95EQ4MC2XBeSgHTjUl8",
    ),
    (
        "aaacaacaaccadadaaddaadaaaaaaaacdaacdaadcaaddaaaad",
        "kMS4FNJ1K0XB2bG8T5POWQDa7efiRjlY96dU3AICZEghLcHVm",
    ),
    (
        "babbaabaababaababaabaaaabbbbaabaaaaabbbbbaabbabab",
        "jTfF8AICDW7KNMLgSHZX4Y15VlaB2JUGEbRP9Q6deO3hick0m",
    ),
    (
        "adaafaaadaaaaaaaadaafaafaaafdaafdadaaaaaaaafadaaf",
        "gCXB6L905A3GFMD2ZaTEUPIO7JbcdefQiklYH8jWS14VNhKRm",
    ),
    (
        "aaacaaaacaaaaaaccacaaabacaccacabaaaacccaaaaaaaaccccaaaa",
        "HCU456D7BSJ0LPK9NdEZWXY21AefghijkpqrsMVb8IRQaGTc3FOlmno",
    ),
]


@pytest.mark.parametrize(("keys", "expected"), GRANTS)
def test_equal_keys_have_the_order_of_etcd(keys: str, expected: str) -> None:
    permissions: list[Permission] = []
    for key, name in zip(keys, GRANT_NAMES, strict=False):
        permissions = sort_permissions([*permissions, Permission(key=key.encode(), range_end=name.encode())])
    assert "".join(one.range_end.decode() for one in permissions) == expected
