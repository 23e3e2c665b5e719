"""The running cluster with which most of these tests begin."""

import pytest

from tests.operations.fencing.hosts import Site


@pytest.fixture
def site(tmp_path, request):
    """A running cluster with one key. The parameter turns on TLS and authentication."""
    with Site(tmp_path, is_secure=getattr(request, "param", False)) as site:
        site.begin()
        yield site
