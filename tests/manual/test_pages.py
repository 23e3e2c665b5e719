"""Runs the commands of the operating pages."""

import pytest

from tests.manual import shell
from tests.manual.page import ROOT, BadPage, script_of

pytestmark = pytest.mark.land

PAGES = [ROOT / "docs" / "start.md", *sorted((ROOT / "docs" / "operate").glob("*.md"))]
ON_NODES = ("undelete",)  # tests/kubernetes runs its commands
TEXTS = {page.stem: page.read_text() for page in PAGES if page.stem not in ON_NODES}


@pytest.mark.parametrize("name", TEXTS)
def test_page_follows_the_rules(name):
    assert "etcdpy" in script_of(TEXTS[name]), "the page runs no command"


@pytest.mark.parametrize("name", ON_NODES)
def test_page_for_nodes_follows_the_rules(name):
    script_of((ROOT / f"docs/operate/{name}.md").read_text())


@shell.NEEDS_NAMESPACE
@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=() if name == "start" else pytest.mark.release) for name in TEXTS]
)
@pytest.mark.timeout(660)
def test_commands_work(name, tmp_path):
    shell.run(script_of(TEXTS[name]), tmp_path)


@pytest.mark.release
@shell.NEEDS_NAMESPACE
def test_disaster_recovery_works_twice_in_a_row(tmp_path):
    page = TEXTS["disaster-recovery"]
    first = page[: page.index("## Go back")]
    second = page[page.index("## Recover the cluster") :]
    shell.run(script_of(first + second), tmp_path)


REPLICA_AHEAD = """
printf 'm1 10.0.0.1\\nm4 10.0.0.4 replica\\nm5 10.0.0.5 replica\\n' >members.txt
production_example
for command in configure deploy; do sh "$CLONE/deploy/systemd/cluster.sh" $command; done
. ./admin.sh
stop m4; etcdpyctl put order 17; ETCDCTL_ENDPOINTS=https://10.0.0.5:2379 etcdpyctl get order; signal KILL m1
etcdpyutl recover m4.etcd --data-dir=m4.etcd --in-place
start m4; exits_with 1 ready; logged m4 'replicas are running that may have further writes'
stop m5; etcdpyutl recover m5.etcd $ARCHIVE --data-dir=m5.etcd --in-place; start m5; ready
for name in m1 m4; do etcdpyutl recover --data-dir=$name.etcd --set-aside; start $name; done
is_reported() { attempt etcdpyctl doctor; printed lone-voter; }; eventually is_reported
etcdpyctl switchover m1 m4 m5 --yes | grep 'Voters: m1, m4, m5'
etcdpyctl get order | grep -x 17
"""


@pytest.mark.release
@shell.NEEDS_NAMESPACE
def test_failover_can_change_to_a_replica_that_is_ahead(tmp_path):
    shell.run(REPLICA_AHEAD, tmp_path)


@shell.NEEDS_NAMESPACE
@pytest.mark.parametrize(
    ("commands", "name"),
    [("for name in m1; do touch $name.pem; done", "m1.pem"), ("mkdir settings", "settings")],
)
def test_file_that_the_reader_would_lack_is_noticed(commands, name, tmp_path):
    with pytest.raises(shell.ScriptFailed, match=f"only a test comment provides {name}"):
        shell.run(script_of(f"<!-- test: {commands} -->\n```sh\nls {name}\n```"), tmp_path)


@pytest.mark.parametrize(
    ("page", "complaint"),
    [
        ("Type\n\n    etcdpyctl version\n", "indented"),
        ("```\nls\n```", "need ```sh"),
        ("```text\netcdpyctl get a\n```", "need ```sh"),
        ("<!-- not run: too hard -->\n```sh\nls\n```", "must be"),
        ("<!-- not run: needs docker -->\n```sh\nls\n```", "must be"),
        ("<!-- not run: tested by tests/missing.py -->\n```sh\nls\n```", "must be"),
        ("```sh\nmkdir a && cd a\nls\n```", "goes on"),
        ('```sh\nA="$(ls)"\nls $A\n```', "goes on"),
        ("<!-- not run: needs docker -->\n```sh\ndocker ps\nls\n```", "goes on"),
        ("```sh\ncd a; ls\n```", "hides a failure"),
        ("```sh\ncd a &&\nls || true\n```", "hides a failure"),
        ("```sh\ngrep a b | sh\n```", "hides a failure"),
        ("```sh\nset -e &&\nls\n```", "close the reader's shell"),
        ("```sh\netcdpy --name=a &&\nls\n```", "must end its block"),
        ("```sh\nmv m1.etcd old\n```", "mount point"),
        ("<!-- skip -->\n```sh\nls\n```", "unknown comment"),
        ("<!-- repeat -->\nText\n```sh\nls\n```", "no code block"),
        ("```sh\necho http://0.0.0.0:2379\n```", "would use 0.0.0.0"),
        ("```sh\necho https://etcd.example\n```", "would use etcd.example"),
        ("```sh\necho --data-dir=/var/lib/etcd\n```", "would use /var/"),
        ("<!-- test: openssl req -out ca.pem -->\n```sh\ncat ca.pem\n```", "provides ca.pem"),
        (
            "<!-- test: echo a >a.txt -->\n<!-- not run: needs age -->\n```sh\nage a.txt\n```",
            "provides a.txt",
        ),
    ],
)
def test_page_that_breaks_a_rule_is_refused(page, complaint):
    with pytest.raises(BadPage, match=complaint):
        script_of(page)


@shell.NEEDS_NAMESPACE
@pytest.mark.parametrize(
    "page",
    [
        "```sh\nfalse | cat\n```",
        "```sh\nfalse &&\ntrue\n```",
        "<!-- exit code: 1 -->\n```sh\ntrue\n```",
        "```sh\necho one\n```\n<!-- test: printed two -->\n",
        "```sh\netcdpy --no-such-flag\n```",
        "```sh\nprintf 'WARNING: x\\nWARNING quota: y\\n'\n```\n<!-- test: finds_only_open_ports -->\n",
    ],
)
def test_failure_is_noticed(page, tmp_path):
    with pytest.raises(shell.ScriptFailed):
        shell.run(script_of(page), tmp_path)
