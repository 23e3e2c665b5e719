"""The links that a release prints lead to a page or a section that has something to say."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

import pytest

from tests.releases import surface
from tests.releases.manual_links import ROOT, current_links
from tests.test_docs import SIGNPOST, anchors

if TYPE_CHECKING:
    from pathlib import Path

RECORDS = [path for release in surface.RELEASES for path in release.glob("links.txt")]


def leads_somewhere(link: str) -> bool:
    """Return whether the target exists, and has text before the next heading."""
    name, _, anchor = link.partition("#")
    page = ROOT / name
    sections = re.findall(r"(?m)^(#+ .+)\n((?:(?!#+ ).*\n)*)", page.read_text() if page.exists() else "")
    if not anchor:
        return any(text.strip() for _, text in sections)
    return any(anchor in anchors(f"{heading}\n{text}") and text.strip() for heading, text in sections)


def test_links_are_recorded() -> None:
    released = {"c9dae859", "8dcd93b7", "787c3b4e", "a6e5b428", "27ca04bf", "712c46bc"}
    assert released <= {record.parent.name for record in RECORDS}


@pytest.mark.parametrize("record", RECORDS, ids=lambda path: path.parent.name)
def test_links_of_a_release_lead_somewhere(record: Path) -> None:
    assert [link for link in record.read_text().split() if not leads_somewhere(link)] == []


def test_current_links_lead_somewhere() -> None:
    assert [link for link in current_links() if not leads_somewhere(link)] == []


@pytest.mark.parametrize("link", ["docs/operate/missing.md", "docs/operate/repair.md#missing"])
def test_missing_target_is_noticed(link: str) -> None:
    assert not leads_somewhere(link)


def test_current_links_skip_the_signposts() -> None:
    pages = {link.partition("#")[0] for link in current_links()}
    assert [page for page in sorted(pages) if SIGNPOST in (ROOT / page).read_text()] == []
