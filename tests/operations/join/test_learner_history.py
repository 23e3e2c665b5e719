"""Real members join a cluster whose log was applied with another `--max-learners` than theirs."""

import pytest

from etcdpy.client import EtcdError
from tests.operations.join.members import NO_DELAY, Members
from tests.support.programs import built_kind, etcdpy_command
from tests.support.waiting import eventually

pytestmark = pytest.mark.release

SERVES = "--learner-serves-clients"
EXISTING = "--initial-cluster-state=existing"
NOBODY = "http://127.0.0.1:1"


def roles_at(cluster, member):
    with cluster.connect(member) as client:
        return {listed.id: listed.is_learner for listed in client.member_list()}


@pytest.mark.parametrize("release", ["", "3.7"], ids=["etcdpy", "etcd"])
def test_member_with_a_lower_limit_gets_all_voters(tmp_path, release):
    command = built_kind(release).command if release else etcdpy_command()
    with Members(tmp_path, 3, NO_DELAY) as cluster:
        first, second, new = cluster.members
        cluster.run(first, cluster.initial(first), "--max-learners=2", command=command)
        cluster.ready(first)
        with cluster.connect(first) as client:
            passing = client.member_add([NOBODY], learner=True)
            cluster.run(second, cluster.join(first), "--max-learners=2")
            cluster.ready(second)
            client.member_remove(passing.id)
        cluster.run(new, cluster.join(first))
        cluster.ready(new)
        assert cluster.voters(new) == cluster.voters(first)
        assert len(cluster.voters(new)) == 3


def refuse_a_learner(client, url):
    """etcd refuses a learner only when it applies the entry, so that stays in its log."""
    with pytest.raises(EtcdError, match="too many learner"):
        client.member_add([url], learner=True)


def test_member_with_a_higher_limit_leaves_out_the_learner_that_etcd_has_refused(tmp_path):
    with Members(tmp_path, 2, NO_DELAY) as cluster:
        first, new = cluster.members
        cluster.run(first, cluster.initial(first), command=built_kind("3.7").command)
        cluster.ready(first)
        with cluster.connect(first) as client:
            passing = client.member_add([NOBODY], learner=True)
            refuse_a_learner(client, "http://127.0.0.1:2")
            refuse_a_learner(client, new.peer_url)
            client.member_remove(passing.id)
        cluster.run(new, cluster.join(first), SERVES, "--max-learners=4")
        cluster.ready(new)
        assert roles_at(cluster, new) == roles_at(cluster, first)


def test_member_that_gets_another_list_is_refused_at_each_start(tmp_path):
    with Members(tmp_path, 2, NO_DELAY) as cluster:
        first, new = cluster.members
        cluster.run(first, cluster.initial(first), command=built_kind("3.7").command)
        cluster.ready(first)
        with cluster.connect(first) as client:
            added = client.member_add([new.peer_url], learner=True)
            refuse_a_learner(client, NOBODY)
            flags = (cluster.initial(first, new), EXISTING, SERVES)
            for _ in range(2):
                cluster.run(new, *flags, "--max-learners=2")
                assert cluster.ends_with(new, f"member remove {added.id:x}") == 1
                assert "ready to serve" not in cluster.log(new)
            client.member_remove(added.id)
            cluster.lose_data(new)
            eventually(lambda: client.member_add([new.peer_url], learner=True))
        cluster.run(new, *flags)
        cluster.ready(new)
        assert roles_at(cluster, new) == roles_at(cluster, first)
