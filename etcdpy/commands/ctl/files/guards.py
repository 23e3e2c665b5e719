"""Why `apply` refuses a plan: keys that would still differ, `--max-deletes` and `--unchanged-since`.

With `--unchanged-since`, the file is compared with that revision, so the plan is the one that was reviewed.
Each later write that contradicts the file marks its key as modified.
"""

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final

from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, CommandError
from etcdpy.state.usage.labels import key_label
from etcdpy.tools.changes.plan import KeyState, WriteKind
from etcdpy.tools.changes.problems import Problem
from etcdpy.tools.wording import count_text
lazy from etcdpy.operations.invocation.options import Options
lazy from etcdpy.tools.files.file_plan import FilePlan

NAMED_KEYS_MAX: Final = 3


def check_guard_flags(options: Options) -> None:
    """Raise CommandError if a guard has an invalid value."""
    if options.number("max-deletes") < 0:
        raise CommandError("--max-deletes must not be negative", EXIT_BAD_ARGUMENTS)
    if "unchanged-since" in options.given and options.number("unchanged-since") < 1:
        raise CommandError("--unchanged-since must be a revision, 1 or higher", EXIT_BAD_ARGUMENTS)


def find_objections(plan: FilePlan, options: Options) -> Iterator[Problem]:
    """Yield the objection of each guard that the plan violates."""
    deletions = plan.count(KeyState.PENDING, WriteKind.DELETE)
    if deletions and not plan.target.prunes and not options.is_set("check"):
        names = _name_some(plan.keys(KeyState.PENDING, WriteKind.DELETE), deletions)
        yield Problem(
            "removed",
            f"{names} would stay, although the file has a shorter list, null or nothing there; "
            "use `del`, or pass --prune, which deletes all keys under the prefix that the file lacks",
        )
    if plan.leased_keys and not options.is_set("check"):
        names = _name_some(plan.leased_keys, len(plan.leased_keys))
        yield Problem(
            "lease",
            f"a lease holds {names}, which the file names; remove such keys from the file or the cluster",
        )
    file = plan.target.file
    if file.skipped and not file.skips_hidden_names and not options.is_set("skip-leased"):
        names = _name_some(sorted(file.skipped), len(file.skipped))
        yield Problem("skipped", f"the export has a lease for {names}; --skip-leased leaves such keys out")
    if file.with_metadata and not options.is_set("discard-consul-metadata"):
        names = _name_some(file.with_metadata, len(file.with_metadata))
        text = f"etcd cannot store the flags, namespace or partition of {names}"
        yield Problem("metadata", f"{text}; --discard-consul-metadata imports only keys and values")
    allowed = options.number("max-deletes")
    if "max-deletes" in options.given and deletions > allowed:
        text = f"this would delete {count_text(deletions, 'key')}, and --max-deletes allows {allowed:,}"
        yield Problem("max-deletes", text)
    if "unchanged-since" in options.given and (modified := plan.count(KeyState.MODIFIED)):
        names = _name_some(plan.keys(KeyState.MODIFIED), modified)
        yield Problem(
            "unchanged-since",
            f"{names} changed after --unchanged-since={options.number('unchanged-since')}; "
            "update the file, and review a new dry run",
        )


def _name_some(keys: Iterable[bytes], count: int) -> str:
    more = f" and {count - NAMED_KEYS_MAX:,} more" if count > NAMED_KEYS_MAX else ""
    return ", ".join(map(key_label, islice(keys, NAMED_KEYS_MAX))) + more
