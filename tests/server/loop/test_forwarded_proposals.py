"""When a forwarded proposal reaches Raft."""

from types import SimpleNamespace

import pytest

from etcdpy.server.loop.forwarded_proposals import ForwardedProposals

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the compiled buffer accepts only a real node


@pytest.mark.parametrize("obstacle", ["is_blocked", "is_slowed"])
def test_a_proposal_waits_only_while_there_is_an_obstacle(obstacle):
    stepped = []
    node = SimpleNamespace(takes_proposals=True, step=stepped.append)
    forwarded = ForwardedProposals(node, lambda: 0.0, 1.0)
    first, second = (SimpleNamespace(entries=[], number=number) for number in range(2))
    forwarded.step(first)
    setattr(forwarded, obstacle, True)
    forwarded.step(second)
    forwarded.release()
    assert stepped == [first]
    setattr(forwarded, obstacle, False)
    forwarded.release()
    assert stepped == [first, second]
