"""Whether member 1 may send its database to member 2, on made-up facts."""

from dataclasses import replace

from etcdpy.server.agreement.copy_decision import Copy, find_copy_obstacle
from etcdpy.server.interfaces.comparison_messages import Found
from tests.server.agreement.evidence import CONFIRMED, LATER, OPEN, THIRD_AGREES, known, says, table

SNAPSHOT = Copy(
    recipient_id=2,
    is_repair=False,
    does_recipient_differ=False,
    is_damaged=False,
    is_disputed=False,
)
DIFFERING = replace(SNAPSHOT, is_repair=True, does_recipient_differ=True)
NO_FILE = says(2, Found.FILE)

COPIES = {
    "a snapshot": (SNAPSHOT, known({}), ""),
    "a repair": (replace(SNAPSHOT, is_repair=True), known({}), ""),
    "damaged": (replace(SNAPSHOT, is_damaged=True), known({}), "is damaged"),
    "a disputed snapshot": (replace(SNAPSHOT, is_disputed=True), known({}), "no majority"),
    "a disputed repair": (replace(SNAPSHOT, is_disputed=True, is_repair=True), known({}), "no majority"),
    "a snapshot needs no cause": (replace(DIFFERING, is_repair=False), known({2: CONFIRMED}), ""),
    "no report": (DIFFERING, known({2: CONFIRMED}), "no damage"),
    "no cause": (DIFFERING, known({2: CONFIRMED}, says(2)), "no damage"),
    "a bad index": (DIFFERING, known({2: OPEN}, says(2, Found.INDEX)), ""),
    "a later bad index": (DIFFERING, known({2: OPEN}, says(2, Found.INDEX, unexplained={1})), "no damage"),
    "no file, outvoted earlier": (DIFFERING, known({2: CONFIRMED}, NO_FILE), ""),
    "no file, outvoted now": (DIFFERING, known({2: OPEN}, NO_FILE, THIRD_AGREES), ""),
    "no file, and an old vote": (DIFFERING, known({2: LATER}, NO_FILE, THIRD_AGREES), "no damage"),
    "only the recipient knows, outvoted": (DIFFERING, known({}, NO_FILE, THIRD_AGREES), ""),
    "only the recipient knows, any vote": (DIFFERING, known({}, NO_FILE, says(1, agreed={3: 0})), ""),
    "only the recipient knows, no vote": (DIFFERING, known({}, NO_FILE), "no damage"),
}


@table(("copy", "evidence", "reason"), COPIES)
def test_find_copy_obstacle(copy, evidence, reason):
    obstacle = find_copy_obstacle(copy, evidence)
    assert reason in obstacle if reason else obstacle == ""
