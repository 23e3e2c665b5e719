"""The links in messages and deployment files lead to a page or a section that has something to say."""

import re

import pytest

from etcdpy.operations.doctor.pages import PAGES, page_of
from tests.repository import ROOT, anchors

pytestmark = pytest.mark.land

LINK = re.compile(r"docs/[\w/-]+\.md(?:#[\w-]+)?")


def printed_links():
    """Return the links of doctor, the alerts, the log messages and the errors, as paths in the repository."""
    sources = ("etcdpy/**/*.py", "etcdpy/**/*.js", "deploy/**/*", "docker-compose.yml", "Dockerfile")
    files = [file for pattern in sources for file in ROOT.glob(pattern) if file.suffix != ".pyc"]
    written = {link for file in files if file.is_file() for link in LINK.findall(file.read_text())}
    return sorted(written | {page_of(code) for code in (*PAGES, "unknown", "backup-unknown")})


def leads_somewhere(link):
    """Return whether the target exists, and has text before the next heading."""
    name, _, anchor = link.partition("#")
    page = ROOT / name
    sections = re.findall(r"(?m)^(#+ .+)\n((?:(?!#+ ).*\n)*)", page.read_text() if page.exists() else "")
    if not anchor:
        return any(text.strip() for _, text in sections)
    return any(anchor in anchors(heading) and text.strip() for heading, text in sections)


def test_printed_links_lead_somewhere():
    assert [link for link in printed_links() if not leads_somewhere(link)] == []


@pytest.mark.parametrize("link", ["docs/operate/missing.md", "docs/operate/backup.md#missing"])
def test_missing_target_is_noticed(link):
    assert not leads_somewhere(link)
