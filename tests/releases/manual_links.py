"""Finds the links to the operating pages that a release prints, or ships in its deployment files."""

from __future__ import annotations

import re
from pathlib import Path

from etcdpy.operations.doctor.pages import PAGES, page_of
from tests.test_docs import anchors

ROOT = Path(__file__).resolve().parents[2]
LINK = re.compile(r"docs/operate/[\w-]+\.md(?:#[\w-]+)?")


def current_links() -> list[str]:
    """Return the links of doctor, the alerts, the log messages and the errors, as paths in the repository."""
    files = [*ROOT.glob("etcdpy/**/*.py"), *ROOT.glob("deploy/*/*"), ROOT / "docker-compose.yml"]
    written = {link for file in files if file.is_file() for link in LINK.findall(file.read_text())}
    return sorted(written | {page_of(code) for code in (*PAGES, "unknown", "backup-unknown")})


def current_sections() -> list[str]:
    """Return each page of the manual with its anchors, one page a line, because users link to them too.

    The headings of the reference and of the measurements follow their generated content, and are left out.
    """
    lines = []
    for page in sorted(ROOT.glob("docs/**/*.md")):
        is_generated = page.parent.name == "reference" or page.name == "performance.md"
        kept = [] if is_generated else sorted(anchors(page.read_text()))
        lines.append(" ".join([page.relative_to(ROOT).as_posix(), *kept]))
    return lines
