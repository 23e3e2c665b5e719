"""The commands that operate members in Compose or in a StatefulSet, where the steps for hosts do not work.

Their files set a variable in each member's container. A member reports it as a metric, so that doctor also
knows it from outside.
"""

import os
import re
from dataclasses import dataclass
from typing import Final

_NAME: Final = r"[A-Za-z0-9][\w.-]*"
# A sentence with one of these tells the operator to start a member with other flags, or to move its files.
_HOST_STEP: Final = re.compile(r"etcdpyutl (recover|salvage)|--join\b|member/snap/")
_BETWEEN_SENTENCES: Final = re.compile(r"(?<=\.) (?=[A-Z`])")


@dataclass(frozen=True, slots=True, kw_only=True)
class Deployment:
    """Shell commands, in which MEMBER stands for a member's name, and sentences about settings.

    Attributes:
        run_in: the start of a command that runs in a member's container.
        replace: deletes a member's data, and lets it join again.
        recover: builds a new cluster from the best source, after the quorum is lost.
        stop_and_recover, recover_from, restore_backup, go_back: replace the data of a cluster that may
            still run.
    """

    run_in: str
    show_log: str
    replace: str
    recover: str
    stop_and_recover: str
    recover_from: str
    restore_backup: str
    go_back: str
    how_to_start: str
    how_to_set: str
    how_to_set_password: str

    def named(self, text: str, member: str) -> str:
        """Put a member's name into the commands of a text, unless a shell could misread the name."""
        return re.sub(r"\bMEMBER\b", member, text) if re.fullmatch(_NAME, member) else text


def own_deployment_label() -> str:
    """Return the text from which `find_deployment` knows where this process runs. It is empty on a host."""
    if members := os.environ.get("ETCDPY_MEMBERS"):
        return f"compose:{members}"
    stateful_set = os.environ.get("ETCDPY_STATEFUL_SET")
    return f"kubernetes:{stateful_set}" if stateful_set else ""


def own_deployment() -> Deployment | None:
    return find_deployment(own_deployment_label())


def find_deployment(label: str) -> Deployment | None:
    """Return None for a host. A label may come from a server, so only plain names get into commands."""
    if found := re.fullmatch(rf"compose:({_NAME}(?:,{_NAME})*)", label):
        return _compose(found[1].replace(",", " "))
    if found := re.fullmatch(rf"kubernetes:({_NAME})/({_NAME})", label):
        return _stateful_set(found[1], found[2])
    return None


def split_sentences(text: str) -> list[str]:
    return _BETWEEN_SENTENCES.split(text)


def before_host_steps(sentences: list[str]) -> list[str]:
    """Return the sentences before the first one that has a step which works only on a host."""
    steps = (number for number, sentence in enumerate(sentences) if _HOST_STEP.search(sentence))
    return sentences[: next(steps, len(sentences))]


def _compose(members: str) -> Deployment:
    update = "sh deploy/compose/update.sh"
    restore = "sh deploy/compose/restore.sh"
    # The project may have an application's services too, so the command names the members.
    stop = f"docker compose stop {members}"
    start = "docker compose up --wait"
    return Deployment(
        run_in="docker compose exec MEMBER",
        show_log="docker compose logs MEMBER",
        replace=f"docker compose down --volumes MEMBER && {update}",
        recover=f"{restore} --recover && {start}",
        stop_and_recover=f"{stop} && {restore} --recover && {start}",
        recover_from=f"{stop} && {restore} --recover --choose=MEMBER && {start}",
        restore_backup=f"{stop} && {restore} && {start}",
        go_back=f"{stop} && {restore} --go-back && {start}",
        how_to_start=f"`{update}` starts it.",
        how_to_set=f"Settings are lines in .env, and `{update}` applies them.",
        how_to_set_password=f"Put root's current password into .env as ETCD_ROOT_PASSWORD. Run `{update}`.",
    )


def _stateful_set(namespace: str, name: str) -> Deployment:
    kubectl = f"kubectl -n {namespace}"
    recover = f"python3 deploy/restore/recover.py -n {namespace} {name}"
    return Deployment(
        run_in=f"{kubectl} exec MEMBER --",
        show_log=f"{kubectl} logs MEMBER",
        replace=f"{kubectl} delete pvc data-MEMBER --wait=false && {kubectl} delete pod MEMBER",
        recover=recover,
        stop_and_recover=recover,
        recover_from=f"{recover} --volume=MEMBER --choose=volume",
        restore_backup=f"{recover} --choose=backup",
        go_back=f"{recover} --go-back",
        how_to_start=f"`{kubectl} describe pod MEMBER` shows what keeps it from starting.",
        how_to_set="Settings are the chart's values or the manifest's `env`, and a rollout applies them.",
        how_to_set_password=(
            f"Put root's current password into the Secret of auth.existingSecret, or else into {name}-join. "
            "The pods read it at their next start."
        ),
    )
