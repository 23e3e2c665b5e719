"""Detects that `google-crc32c` runs without its C extension, which slows down reading and writing data."""

lazy import google_crc32c

lazy from etcdpy.foundation.installation import install_command


def has_slow_checksums() -> bool:
    """Return whether checksums are computed in Python."""
    return bool(google_crc32c.implementation != "c")


def slow_checksums_warning() -> str:
    """Return the warning, with its remedy."""
    command = install_command("--force-reinstall", "--no-cache-dir", "google-crc32c")
    return (
        "google-crc32c runs without its C extension, so reading and writing data is very slow; "
        f"install a C compiler and the crc32c library (docs/start.md in etcdpy's source), "
        f"and run: {command}"
    )
