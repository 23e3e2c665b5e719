"""The table of the members shows the lag of read replicas."""

import re

import pytest

from tests.operations.join.members import NO_DELAY, Members
from tests.support.console import expect

pytestmark = pytest.mark.release


def test_the_column_appears_with_the_first_replica(new_page, tmp_path):
    with Members(tmp_path, 2, NO_DELAY) as cluster:
        voter, replica = cluster.members
        cluster.run(voter, cluster.initial(voter))
        cluster.ready(voter)
        page = new_page()
        page.goto(f"{voter.url}/console/#/cluster")
        expect(page.get_by_text("It has one voting member.")).to_be_visible()
        expect(page.get_by_role("columnheader", name="Lag")).to_have_count(0)

        cluster.run(replica, cluster.join(voter), "--learner-serves-clients")
        cluster.ready(replica)
        expect(page.get_by_role("columnheader", name="Lag")).to_be_visible()
        lag = page.get_by_role("row", name="Learner").locator("[data-heading=Lag]")
        expect(lag).to_have_text(re.compile(r"^\d+ s$"))
        page.close()
