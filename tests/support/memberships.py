"""Small clusters of voters and learners, as a member's database lists them."""

from etcdpy.state.cluster.ids import format_id
from etcdpy.state.cluster.member import MemberRecord, encode_member

# The roles, of which the first is that of the member under test, and whether that member is the only voter.
MEMBERSHIPS = [
    ("voter", True),
    ("voter learner", True),
    ("voter learner learner", True),
    ("voter voter", False),
    ("voter voter learner", False),
    ("voter voter voter", False),
    ("learner voter", False),
    ("learner voter voter", False),
]


def member_rows(own_id: int, roles: str) -> dict[bytes, bytes]:
    """Return the rows of the bucket `members` for roles from `MEMBERSHIPS`."""
    members = [
        MemberRecord(own_id + place, (f"http://127.0.0.1:{2380 + place}",), is_learner=role == "learner")
        for place, role in enumerate(roles.split())
    ]
    return {format_id(member.id).encode(): encode_member(member) for member in members}
