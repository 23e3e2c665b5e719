"""What an operator can do about a member whose data cannot be used.

A restore begins a new cluster, so it is the wrong remedy for one member of several.
"""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from etcdpy.foundation.advice import ADD_ARCHIVE, REPLACE, SEE_RECOVERY
from etcdpy.foundation.paths import is_present, list_directory
from etcdpy.foundation.redaction import hide_in_setting
from etcdpy.foundation.systems.features import HAS_UNIX_FEATURES
from etcdpy.foundation.systems.shells import POSIX_SHELL
lazy from etcdpy.server.startup.fence import FenceCause

_RECOVER = "etcdpyutl recover"
# These words show that a text recommends a recovery from this member's own data. Both the text of `way_out`
# and the advice about a damaged log contain them.
_FROM_OWN_DATA = "what is intact"
_PUT_BACK = "put member/snap/db back if it was moved away"


def way_out(
    data_dir: Path,
    wal_dir: Path | None,
    *,
    is_alone: bool | None,
    has_log: bool = True,
    has_database: bool = True,
) -> str:
    """Return the advice as sentences, without the last period.

    Args:
        is_alone: whether the member has the only copy of the data. None if that is unknown.
        has_database: False if the file is missing or outdated, as after an attempt to rebuild it.
    """
    rescue = _rescue(data_dir, wal_dir, has_log=has_log)
    if not has_database:
        rescue = f"{_PUT_BACK}. Then {rescue}"
    if is_alone is None:
        return f"If the cluster has other voting members, {REPLACE}. If this is the only one, {rescue}"
    return f"No other member can replace this data: {rescue}" if is_alone else f"To replace it, {REPLACE}"


def _rescue(data_dir: Path, wal_dir: Path | None, *, has_log: bool) -> str:
    command = f"{_RECOVER} {POSIX_SHELL.quote(str(data_dir))} {in_place_flags(data_dir, wal_dir)}"
    if not has_log:
        command += " --allow-missing-log"
    elif _is_log_apart(data_dir, wal_dir):
        command += f" --from-wal-dir={POSIX_SHELL.quote(str(wal_dir))}"
    place = "" if HAS_UNIX_FEATURES else " in WSL or Docker, with the paths that it has there"
    return f"keep {_FROM_OWN_DATA} with `{command}`{place}. {ADD_ARCHIVE}. {SEE_RECOVERY}"


def forced_after_removal(data_dir: Path, wal_dir: Path | None) -> str:
    """Return the error of `--force-new-cluster` on a member whose data records its removal."""
    return (
        "this member's data records its removal from the cluster, so --force-new-cluster would leave no "
        f"member. Nothing was changed. If the cluster still has a quorum, {REPLACE}. Otherwise, "
        f"{_rescue(data_dir, wal_dir, has_log=True)}"
    )


def missing_log(data_dir: Path, wal_dir: Path) -> str:
    """Return the advice for a database without a log."""
    default = data_dir / "member" / "wal"
    if list_directory(default, "*.wal"):
        return (
            f"if the member last ran without --wal-dir, move the files in {default} there. Otherwise that "
            "log is outdated: mount the volume of --wal-dir. If that is lost, move the outdated log away"
        )
    advice = way_out(data_dir, wal_dir, is_alone=None, has_log=False)
    return f"is it elsewhere (--wal-dir)? Without it, the member cannot start. {advice}"


def in_place_flags(data_dir: Path, wal_dir: Path | None) -> str:
    """Return the flags with which `etcdpyutl recover` replaces this member's data."""
    return f"{directory_flags(data_dir, wal_dir)} --in-place"


def directory_flags(data_dir: Path, wal_dir: Path | None) -> str:
    """Return the flags that name this member's directories."""
    log_flag = f" --wal-dir={POSIX_SHELL.quote(str(wal_dir))}" if _is_log_apart(data_dir, wal_dir) else ""
    return f"--data-dir={POSIX_SHELL.quote(str(data_dir))}{log_flag}"


def missed_restore(data_dir: Path, wal_dir: Path | None, peer: str) -> str:
    """Return the error of an empty member that has met a restored one."""
    files = _own_files(data_dir, wal_dir)
    return (
        f"this member has started without data, but {peer} has restored data, which empty members would "
        f"outvote. If this member was restored too, correct its --data-dir. Otherwise move {files} away. "
        "Then either restore the same backup here, if that restore's --initial-cluster lists this member, or "
        "start this member with --join and the client URLs of the restored members, which need a quorum. "
        f"{SEE_RECOVERY}"
    )


def replaced_by_recovery(data_dir: Path, wal_dir: Path, marker: Path, cluster: str, cause: FenceCause) -> str:
    """Return the error of an old member that is fenced."""
    go_back = f"{_RECOVER} {in_place_flags(data_dir.absolute(), wal_dir.absolute())} --go-back={cluster}"
    kept = _what_is_kept(cause.left_out, "the new cluster")
    if cause.left_out is None:
        kept = f"{cause.evidence}. {kept}"
    elif cause.evidence:
        count = f"up to {cause.left_out}" if cause.left_out else "none"
        kept = (
            f"{cause.evidence}, which lacks {count} of this member's writes, apart from any "
            "that `recover` has reported as left out. Nothing was deleted"
        )
    if cause.left_out:
        kept += ". Once this member is stopped, `etcdpyctl lost-writes DATA-DIR` lists those writes"
    return (
        f"a recovery has replaced this member's cluster, so this member is fenced ({marker.absolute()}). "
        f"It neither votes nor serves clients. {kept}. To join the new cluster, stop this member, "
        f"{_join_steps(data_dir, wal_dir)}. To go back to the old cluster, first stop all members of both, "
        f"or two clusters serve. Then run `{go_back}` for each member, with its own directories. "
        f"{SEE_RECOVERY}"
    )


def gave_way(data_dir: Path, wal_dir: Path, marker: Path, cause: FenceCause) -> str:
    """Return the error of a recovered member that is fenced."""
    evidence = f": {cause.evidence}" if cause.evidence else ""
    return (
        f"this member was recovered, but {cause.gave_way_to} is in use{evidence}. No client has written "
        f"here, so this member is fenced ({marker.absolute()}). "
        f"{_what_is_kept(cause.left_out, 'that cluster')}. To join that cluster, "
        f"{_join_steps(data_dir, wal_dir)}. To insist on a recovery, stop all its members, recover again "
        f"with their data or their archive among the sources, and start only this one. {SEE_RECOVERY}"
    )


def still_running(evidence: str, revision: int) -> str:
    """Return the error of a recovered member that has found other members before its first election."""
    return (
        f"this member was recovered from data at revision {revision}, but other members are running: "
        f"{evidence}. Nothing was changed. Stop them, and run `{_RECOVER} --data-dir=DIR --set-aside` for "
        "each. Then start this member again, and the others with --join. If they have writes that you need, "
        "recover again with their data among the sources. If they are an unrelated cluster, recover again "
        f"with --skip-peer-check. {SEE_RECOVERY}"
    )


def learners_ahead(evidence: str, revision: int) -> str:
    """Return the error of a recovered member whose only obstacle is learners that may have further writes."""
    return (
        f"this member was recovered from data at revision {revision}, but replicas are running that may have "
        f"further writes: {evidence}. Nothing was changed. To keep those writes, stop this member and the "
        f"replica with the highest revision. There, run `{_RECOVER} DIR --data-dir=DIR --in-place`, and "
        f"start it. Here, run `{_RECOVER} --data-dir=DIR --set-aside`, and start this member with --join. "
        f"To give those writes up, stop the named replicas, and start this member again. {SEE_RECOVERY}"
    )


def cannot_follow(data_dir: Path, wal_dir: Path, cluster_id: int, obstacle: str) -> str:
    """Return the advice for a read replica that stays with its cluster, although a recovered one serves."""
    return (
        f"this member has no leader, and cluster {cluster_id:x} serves, but {obstacle}. To join that cluster "
        f"and keep a copy of this data, stop this member, {_join_steps(data_dir, wal_dir)}. {SEE_RECOVERY}"
    )


def was_replaced(cluster_id: int, client_urls: Sequence[str]) -> str:
    """Return the error of a member that would bootstrap the cluster that a peer's recovery has replaced."""
    return (
        f"refusing to bootstrap the empty cluster {cluster_id:x}, because a recovery has replaced it. "
        f"Start this member with --join={','.join(client_urls) or 'CLIENT-URL'}. {SEE_RECOVERY}"
    )


def must_join(mark: Path) -> str:
    """Return the error of a member that would bootstrap after `recover --set-aside`."""
    return (
        "this member's data was set aside, so it must not bootstrap an empty cluster. Start it with --join "
        "and the client URLs of the running members. To use the old data again, run `etcdpyutl recover` "
        f"with --go-back. To start empty on purpose, delete {mark.absolute()}. {SEE_RECOVERY}"
    )


def _what_is_kept(left_out: int | None, cluster: str) -> str:
    writes = f"{left_out} write{'s' * (left_out != 1)}" if left_out else "writes"
    return f"Nothing was deleted, and its data may have {writes} that {cluster} lacks"


def _join_steps(data_dir: Path, wal_dir: Path) -> str:
    command = f"{_RECOVER} {directory_flags(data_dir.absolute(), wal_dir.absolute())} --set-aside"
    return f"run `{command}`, and start this member with --join and the client URLs of its members"


def with_way_out(text: str, data_dir: Path, wal_dir: Path | None) -> str:
    """Append the advice for a cluster of unknown size to an error's text, unless the text has advice."""
    if _RECOVER in text or REPLACE in text:
        return text
    return f"{text.removesuffix('.')}. {way_out(data_dir, wal_dir, is_alone=None)}"


def with_database_reminder(text: str, database: Path) -> str:
    """Append a reminder if the text advises a recovery from this member's data, and its database is missing.

    An operator moves it away to rebuild it from the log. A recovery without it would lose its keys.
    """
    with suppress(OSError):  # it must not hide the error that is being explained
        if _FROM_OWN_DATA in text and _PUT_BACK not in text and not is_present(database):
            return f"{text.removesuffix('.')}. Before a recovery, {_PUT_BACK}"
    return text


def with_archive(text: str, backup_url: str) -> str:
    """Name the member's archive in the advice, if it has one."""
    named = f"Add {archive_source(backup_url)} as a second source: this archive may have every write"
    return text.replace(ADD_ARCHIVE, named) if backup_url else text


def archive_source(backup_url: str) -> str:
    """Return `--backup-url` as an argument of `etcdpyutl recover`, which takes a path for a member's data."""
    is_path = backup_url.startswith(("/", "."))
    return POSIX_SHELL.quote(Path(backup_url).absolute().as_uri() if is_path else hide_in_setting(backup_url))


def _own_files(data_dir: Path, wal_dir: Path | None) -> str:
    own = data_dir.absolute() / "member"
    return f"{own} and the files in {wal_dir}" if wal_dir else str(own)


def _is_log_apart(data_dir: Path, wal_dir: Path | None) -> bool:
    return wal_dir not in (None, data_dir / "member" / "wal")
