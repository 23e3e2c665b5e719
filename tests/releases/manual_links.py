"""Finds the links to the operating pages that a release prints, or ships in its deployment files."""

from __future__ import annotations

import re
from pathlib import Path

from etcdpy.operations.doctor.pages import PAGES, page_of

ROOT = Path(__file__).resolve().parents[2]
LINK = re.compile(r"docs/operate/[\w-]+\.md(?:#[\w-]+)?")


def current_links() -> list[str]:
    """Return the links of doctor, the alerts, the log messages and the errors, as paths in the repository."""
    files = [*ROOT.glob("etcdpy/**/*.py"), *ROOT.glob("deploy/*/*"), ROOT / "docker-compose.yml"]
    written = {link for file in files if file.is_file() for link in LINK.findall(file.read_text())}
    return sorted(written | {page_of(code) for code in (*PAGES, "unknown", "backup-unknown")})
