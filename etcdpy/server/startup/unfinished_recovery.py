"""Recognises a data directory in which `etcdpyutl recover --in-place` is running or was interrupted."""

from typing import Final

from etcdpy.foundation.paths import is_present
lazy from etcdpy.server.startup.advice import in_place_flags
lazy from etcdpy.server.startup.bootstrap import Layout

# The phase follows after a dot. See `operations.recover.exchange`.
JOURNAL_NAME: Final = "recovery-in-progress"
# Holds the value of `--resume-command`, which a script passes.
RESUME_NAME: Final = "resume-command"


def in_place_command(layout: Layout) -> str:
    """Return the command, without sources, that works on this member's data from any directory."""
    return f"etcdpyutl recover {in_place_flags(layout.data_dir.absolute(), layout.wal_dir.absolute())}"


def read_resume_command(layout: Layout) -> str:
    """Return the command of the script that was last working on this member's data, or an empty text."""
    try:
        return (layout.data_dir / RESUME_NAME).read_text(encoding="utf-8", errors="replace")
    except OSError:
        return ""


def unfinished_exchange(layout: Layout) -> str:
    """Return an error text if the directory may have only a part of the old files or of the new ones."""
    if any(is_present(layout.data_dir / f"{JOURNAL_NAME}.{phase}") for phase in ("keeping", "placing")):
        return (
            f"a recovery of {layout.data_dir} has not finished, and nothing is lost. To finish it, run: "
            f"{in_place_command(layout)}"
        )
    return ""


def unfinished_recovery(layout: Layout) -> str:
    """Return why the member must not start, or an empty text."""
    mark = layout.data_dir / f"{JOURNAL_NAME}.building"
    text = unfinished_exchange(layout)
    if (text or is_present(mark)) and (command := read_resume_command(layout)):
        return f"a recovery has not finished, and nothing is lost. Stop all members, and run: {command}"
    if text or not is_present(mark):
        return text
    return (
        f"a recovery of {layout.data_dir} has not finished. Run `{in_place_command(layout)}` again with its "
        f"sources, or remove {mark} to start without data"
    )
