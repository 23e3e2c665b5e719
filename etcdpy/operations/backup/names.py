"""The names of the files in an archive. Indexes have 20 digits, so that names sort like numbers."""

import hashlib
import re
from typing import Final

ENCRYPTED: Final = "encrypted"
TIMELINE_ID: Final = re.compile(r"[0-9a-f]{16}")
# Patterns for file names without their folder. The first group is the index.
SEGMENT: Final = re.compile(r"([01][0-9]{19})")
MANIFEST: Final = re.compile(r"([01][0-9]{19})\.json")
BASE_FILE: Final = re.compile(r"([01][0-9]{19})-[0-9a-f]{16}(\.v2)?")
# The temporary file of a segment or manifest, which a crash can leave in a directory store.
TEMPORARY: Final = re.compile(r"([01][0-9]{19})(\.json)?\.tmp-[0-9a-f]{16}")


def timeline_name(timeline_id: str) -> str:
    return f"{timeline_id}/timeline.json"


def log_folder(timeline_id: str) -> str:
    return f"{timeline_id}/log"


def base_folder(timeline_id: str) -> str:
    return f"{timeline_id}/base"


def segment_name(timeline_id: str, first_index: int) -> str:
    return f"{log_folder(timeline_id)}/{first_index:020}"


def manifest_name(timeline_id: str, index: int) -> str:
    return f"{base_folder(timeline_id)}/{index:020}.json"


def derived_id(cluster_id: int, number: int) -> str:
    """Return a timeline id as release 0.1 derives it. That release uses the lowest free `number`."""
    return hashlib.sha256(b"%x/%d" % (cluster_id, number)).hexdigest()[:16]


def random_id(number: int) -> str:
    """Format 64 random bits as a timeline id or an upload id."""
    return f"{number:016x}"
