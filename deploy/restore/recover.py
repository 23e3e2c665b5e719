#!/usr/bin/env python3
"""Recover etcdpy's StatefulSet from its volumes, its backup or a snapshot.

The script stops the pods, inspects each volume, builds a new cluster on one of them, sets the data of the
others aside, and starts the pods. It deletes no data. After an interruption, repeat the command.
"""

from __future__ import annotations

import argparse
import copy
import hashlib
import json
import re
import secrets
import shlex
import subprocess
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

# A Kubernetes object, a plan, or the facts of a volume.
Json = dict[str, Any]

LABEL = "etcdpy/recovery"
REVISION_MARGIN = 1_000_000_000
POLL_SECONDS = 1.0
MOMENTS = ("time", "revision", "index")
PASSED_ON = (*MOMENTS, "timeline", "allow-missing-log", "skip-hash-check")
# The flags that decide which data the cluster gets. An unfinished recovery continues only with the same.
DECISIVE = ("volume", "choose", "no-backup", "bump-revision", *PASSED_ON)


class Stop(Exception):
    """The recovery cannot go on. The message says why, and what to do."""


def parse_arguments(words: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    add = parser.add_argument
    add("name", help="the StatefulSet")
    add("-n", "--namespace", required=True)
    add("--context", help="kubectl's context")
    add("--volume", metavar="POD", help="take this pod's volume, whatever the other volumes have")
    source = parser.add_mutually_exclusive_group().add_argument
    source("--choose", choices=["volume", "backup"], help="take this one, even if the other has more")
    source("--snapshot", type=Path, metavar="FILE", help="take this local snapshot of etcd or etcdpy")
    source("--time", type=moment, help="take the backup at this time, such as 2026-01-31T14:05:00Z")
    source("--revision", type=positive, help="take the backup at this revision")
    source("--index", type=positive, help="take the backup at this Raft entry")
    add("--timeline", metavar="ID", help="the backup's timeline")
    add("--no-backup", action="store_true", help="do not read the backup")
    add("--bump-revision", type=positive, metavar="N", help="add N to the highest revision, not a billion")
    add("--allow-missing-log", action="store_true", help="accept a volume that has lost its log")
    add("--skip-hash-check", action="store_true", help="accept a copy of a database as the snapshot")
    add("--image", help="for the Jobs (default: that of the pods)")
    add("--timeout", type=positive, default=300, help="seconds for pods to stop or start (default: 300)")
    options = parser.parse_args(words)
    # An unset shell variable must not turn a point in time into the latest state.
    if "" in vars(options).values():
        parser.error("an argument is empty")
    if source_of(options) == "backup" and options.no_backup:
        parser.error("--no-backup leaves nothing to recover from")
    return options


def positive(text: str) -> int:
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def moment(text: str) -> str:
    """Refuse an age such as 10m. It would count from the start of a Job, which can be much later."""
    try:
        zone = time.strptime(re.sub(r"\.\d+", "", text), "%Y-%m-%dT%H:%M:%S%z").tm_gmtoff
    except ValueError:
        zone = None
    if zone is None:  # in Python 3.15, %z also matches a missing zone
        raise argparse.ArgumentTypeError("write a time with its zone, such as 2026-01-31T14:05:00Z")
    return text


def format_flags(options: argparse.Namespace, names: Sequence[str]) -> list[str]:
    values = {name: getattr(options, name.replace("-", "_")) for name in names}
    return [f"--{name}" if value is True else f"--{name}={value}" for name, value in values.items() if value]


def source_of(options: argparse.Namespace) -> str:
    if options.snapshot:
        return "snapshot"
    return "backup" if options.choose == "backup" or format_flags(options, MOMENTS) else "volume"


def may_have_data(facts: Json) -> bool:
    return bool(facts["has_data"]) or facts["condition"] not in ("empty", "intact")


def find_newest(volumes: dict[str, Json]) -> str:
    """Return the pod with the highest term and index. Raises Stop unless that rules out a newer volume."""

    def refuse(reason: str) -> Stop:
        return Stop(f"{reason}. Compare the lines above, and pass --volume=POD or --choose=backup")

    for pod, facts in volumes.items():
        if facts["condition"] != "intact":
            raise refuse(f"the volume of {pod} is {facts['condition']}")
        if facts.get("copy"):
            raise refuse(f"an earlier recovery has set the data of {pod} aside")
        if facts["has_disagreement"]:
            raise refuse(f"{pod} has recorded that its data differs from another member's")
    ends = {pod: (facts["term"], facts["index"]) for pod, facts in volumes.items()}
    newest = max(ends, key=lambda pod: ends[pod])
    for pod, facts in volumes.items():
        for field in ("cluster_id", "history_id", "members"):
            if facts[field] != volumes[newest][field]:
                raise refuse(f"{pod} and {newest} differ in their {field}")
        last_entries = {facts["entry"], volumes[newest]["entry"]} - {None}
        has_other_end = ends[pod] == ends[newest] and len(last_entries) > 1
        if has_other_end or facts["committed"] > volumes[newest]["index"]:
            raise refuse(f"{pod} has entries that {newest} lacks")
    return newest


def make_plan(options: argparse.Namespace, volumes: dict[str, Json], initial_pods: Sequence[str]) -> Json:
    """Decide which pod gets the new cluster, and from which source. Raises Stop."""
    source = source_of(options)
    used = {pod: facts for pod, facts in volumes.items() if may_have_data(facts)}
    revisions = {pod: facts.get("revision_max") or 0 for pod, facts in volumes.items()}
    if options.volume:
        target = options.volume
        if source == "volume" and target not in used:
            raise Stop(f"the volume of {target} has no data")
    elif source == "volume" and used:
        target = find_newest(used)
    else:
        target = max((pod for pod in initial_pods if pod in volumes), key=lambda pod: revisions[pod])
        if source == "volume":
            if options.choose or options.no_backup:
                raise Stop("no volume has data")
            source = "backup"

    # Each earlier recovery has added a billion revisions. So the margin covers an unreadable revision only if
    # another volume shows that of the same cluster.
    known = {facts["cluster_id"] for pod, facts in used.items() if revisions[pod]} - {None}
    for pod, facts in used.items():
        is_covered = revisions[pod] or facts.get("cluster_id") in known
        if not is_covered and not options.bump_revision:
            raise Stop(
                f"the revision of {pod} is unknown. Pass a --bump-revision above every revision that clients "
                f"have seen, such as {10 * REVISION_MARGIN}"
            )
        has_successor = max(revisions.values()) > revisions[pod] + REVISION_MARGIN // 2
        if facts.get("is_fenced") and not (has_successor or source == "backup" or options.bump_revision):
            raise Stop(
                f"{pod} is fenced, so its cluster was recovered before, and no volume has the writes since "
                "then. Pass --choose=backup, or a --bump-revision above every revision that clients have seen"
            )
    # The Job sees only its own volume, so the bump also covers the lead of the others.
    lead = max(revisions.values()) - (volumes[target].get("revision") or 0)
    bump = (options.bump_revision or REVISION_MARGIN) + lead
    return {
        "target": target,
        "log_id": volumes[target]["log_id"],
        "source": source,
        "copy": volumes[target].get("copy"),
        # Choosing the backup does not settle a doubt about its timeline.
        "is_chosen": bool(options.timeline if source == "backup" else options.choose or options.snapshot),
        "reads_backup": not options.no_backup,
        "flags": [*format_flags(options, PASSED_ON), f"--bump-revision={bump}"],
    }


def describe(facts: Json) -> str:
    fields = ("copy", "cluster_id", "history_id", "term", "index", "revision_max")
    parts = [facts["condition"], *(f"{field} {facts[field]}" for field in fields if facts.get(field))]
    if facts.get("members"):
        parts.append(f"members {' '.join(facts['members'])}")
    if facts["condition"] == "intact" and not facts["has_data"]:
        parts.append("no data")
    return ", ".join(parts) + (f" ({facts['damage']})" if facts.get("damage") else "")


def member_container(pod: Json) -> Json:
    return next((container for container in pod["containers"] if container["name"] == "etcd"), {})


def make_job(stateful_set: Json, pod_name: str, step: Json, image: str = "") -> Json:
    """Return a Job with the settings and the volume of one member."""
    name = stateful_set["metadata"]["name"]
    template = copy.deepcopy(stateful_set["spec"]["template"])
    # With the members' label, the pod would be an endpoint of their Services.
    labels = template["metadata"]["labels"]
    for label in stateful_set["spec"]["selector"]["matchLabels"]:
        del labels[label]
    labels[LABEL] = name

    pod = template["spec"]
    container = member_container(pod)
    for field in ("args", "ports", "lifecycle", "startupProbe", "livenessProbe", "readinessProbe"):
        container.pop(field, None)
    program = Path(__file__).with_name("on_volume.py").read_text()
    # The kubelet expands $(NAME) in a command, and turns $$ into $.
    container["command"] = [word.replace("$", "$$") for word in ("python3", "-uc", program, json.dumps(step))]
    container["image"] = image or container["image"]
    others = [variable for variable in container["env"] if variable["name"] != "ETCD_NAME"]
    container["env"] = [{"name": "ETCD_NAME", "value": pod_name}, *others]
    container["volumeMounts"].append({"name": "etcdpy-identity", "mountPath": "/etc/etcd-identity"})
    identity = {"secretName": f"{name}-backup-identity", "optional": True, "defaultMode": 0o440}
    pod["volumes"] += [
        {"name": "data", "persistentVolumeClaim": {"claimName": f"data-{pod_name}"}},
        {"name": "etcdpy-identity", "secret": identity},
    ]
    # The backup's claim may be lost too, and would keep the pod from starting.
    if not step.get("plan", {}).get("reads_backup"):
        pod["volumes"] = [volume for volume in pod["volumes"] if volume["name"] != "backup"]
        container["volumeMounts"] = [
            mount for mount in container["volumeMounts"] if mount["name"] != "backup"
        ]
    pod.pop("topologySpreadConstraints", None)
    pod["affinity"] = {"nodeAffinity": pod.get("affinity", {}).get("nodeAffinity")}
    pod.update(containers=[container], restartPolicy="Never", terminationGracePeriodSeconds=1)
    return {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"generateName": f"{pod_name}-{step['step']}-", "labels": labels},
        "spec": {"backoffLimit": 0, "template": template},
    }


def is_ready(pod: Json) -> bool:
    conditions = {condition["type"]: condition["status"] for condition in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def container_state(pod: Json) -> Json:
    statuses = pod["status"].get("containerStatuses", [])
    return next((status["state"] for status in statuses if status["name"] == "etcd"), {})


def read_digest(path: Path) -> str:
    digest = hashlib.sha256()
    with path.open("rb") as file:
        while block := file.read(1 << 20):
            digest.update(block)
    return digest.hexdigest()


class Namespace:
    """Runs kubectl in one namespace. All methods raise Stop."""

    def __init__(self, options: argparse.Namespace) -> None:
        self.command = ["kubectl", *format_flags(options, ["context", "namespace"])]
        self._timeout = options.timeout

    def run(self, *words: str, **streams: Any) -> str:
        done = subprocess.run([*self.command, *words], capture_output=True, text=True, check=False, **streams)
        if done.returncode:
            raise Stop(f"kubectl {words[0]} has failed: {done.stderr.strip()}")
        return str(done.stdout)

    def get(self, kind: str, name: str) -> Any:
        """Return an object, or None if it does not exist."""
        return json.loads(self.run("get", kind, name, "--ignore-not-found", "-ojson") or "null")

    def find(self, kind: str, *selectors: str) -> dict[str, Json]:
        items = json.loads(self.run("get", kind, *selectors, "-ojson"))["items"]
        return {item["metadata"]["name"]: item for item in items}

    def write(self, verb: str, body: Json) -> Any:
        return json.loads(self.run(verb, "-f-", "-ojson", input=json.dumps(body)))

    def wait(self, list_waiting: Callable[[], list[str]], problem: str) -> None:
        """Wait until a list of names is empty. `problem` follows the first name in the error."""
        deadline = time.monotonic() + self._timeout
        while names := list_waiting():
            if time.monotonic() > deadline:
                raise Stop(f"after {self._timeout} s, {names[0]} {problem}")
            time.sleep(POLL_SECONDS)


class Recovery:
    """The steps for one StatefulSet.

    Before any data changes, the plan is stored in the ConfigMap NAME-recovery. Its phases are `build`,
    `set-aside`, `start` and `done`. Each can be repeated, and only the first two change data.
    """

    def __init__(self, options: argparse.Namespace, namespace: Namespace) -> None:
        self._options = options
        self._namespace = namespace
        self._name = options.name
        self._digest = read_digest(options.snapshot) if options.snapshot else ""
        self._request = format_flags(options, DECISIVE)
        if self._digest:
            self._request.append(f"--snapshot=<the file with the SHA-256 {self._digest}>")
        self._set = self._read_stateful_set()
        variables = member_container(self._set["spec"]["template"]["spec"]).get("env", [])
        values = {variable["name"]: variable.get("value", "") for variable in variables}
        if "ETCD_JOIN" not in values:
            raise Stop(f"the StatefulSet {self._name} is not from etcdpy's chart or manifests")
        # These pods join by themselves. With Helm, there are no others.
        self._initial_pods = [peer.partition("=")[0] for peer in values["ETCD_INITIAL_CLUSTER"].split(",")]
        self._record = namespace.get("configmap", f"{self._name}-recovery")
        self._unchanged = "This run has changed no data. The pods stay stopped"
        self._kubectl = shlex.join(namespace.command)
        self._reset = (
            f"To begin a new recovery, first run `{self._kubectl} delete configmap {self._name}-recovery`"
        )

    def run(self) -> None:
        plan = self._begin() if self._phase() == "done" else self._resume()
        if self._phase() == "build":
            self._build(plan)
            self._save("set-aside", plan)
        if self._phase() == "set-aside":
            for pod in self._claims():
                if pod != plan["target"]:
                    print(f"Setting the data of {pod} aside.", flush=True)
                    self._run_job(pod, {"step": "set-aside"})
            self._save("start", plan)
        self._start_pods(plan)
        self._save("done", plan)
        if self._set["spec"]["replicas"]:
            print(f"An earlier run had started the pods, so this one has changed no data. {self._reset}.")
        else:
            print(f"The cluster is recovered, and these pods are ready: {', '.join(self._initial_pods)}.")

    def _begin(self) -> Json:
        options = self._options
        is_explicit = options.volume or options.choose or source_of(options) != "volume"
        if (
            is_explicit
            and self._record
            and json.loads(self._record["data"]["plan"])["request"] == self._request
        ):
            ended = self._record["data"]["time"]
            raise Stop(
                f"this recovery has already finished at {ended}, so nothing was changed. {self._reset}"
            )
        if not is_explicit and any(map(is_ready, self._pods().values())):
            raise Stop(
                "a pod is ready, so nothing was changed. If the quorum was lost within the last minute, try "
                "again. To replace the data of a running cluster, pass --choose=backup, --time or --snapshot"
            )
        if options.volume and options.volume not in self._claims():
            raise Stop(f"--volume must be a pod that has a volume: {', '.join(self._claims())}")
        self._stop_pods()
        try:
            plan = make_plan(options, self._inspect(), self._initial_pods)
            if plan["target"] not in self._initial_pods and not self._namespace.get(
                "configmap", f"{self._name}-existing"
            ):
                raise Stop(
                    f"{plan['target']} is no initial member, so the others could start an empty cluster. "
                    f"First create the ConfigMap {self._name}-existing (deploy/README.md)"
                )
        except Stop as error:
            raise Stop(f"{error}.\n{self._unchanged}") from error
        plan.update(
            request=self._request, version=self._version(self._set), claim=self._claims()[plan["target"]]
        )
        self._save("build", plan, previous=json.dumps(self._record and self._record["data"]))
        return plan

    def _resume(self) -> Json:
        plan: Json = json.loads(self._record["data"]["plan"])
        target = plan["target"]
        self._check_target(plan)
        reset = self._reset
        if self._phase() != "build":
            reset += f". To keep the recovered data, then pass --volume={target} --choose=volume"
        if plan["request"] != self._request:
            flags = " ".join(plan["request"]) or "no further flags"
            raise Stop(f"another recovery is unfinished. Repeat it with {flags}. {reset}")
        print(f"Continuing the recovery of {self._record['data']['time']}.", flush=True)
        if self._phase() == "start" and self._set["spec"]["replicas"]:
            return plan
        if self._phase() != "start" and self._version(self._set) != plan["version"]:
            problem = "the StatefulSet was changed, so the volumes may have new writes"
            if self._phase() == "set-aside":
                self._stop_pods()
                problem += ". The pods stay stopped, because they could form two clusters"
            raise Stop(f"{problem}. {reset}")
        self._stop_pods()
        # A local disk can be wiped while its claim stays.
        if self._phase() != "build" and self._run_job(target, {"step": "inspect"})["log_id"] in (
            "",
            plan["log_id"],
        ):
            raise Stop(f"the volume of {target} has lost the recovered data. {self._reset}")
        return plan

    def _stop_pods(self) -> None:
        if self._set["spec"].get("persistentVolumeClaimRetentionPolicy", {}).get("whenScaled") == "Delete":
            raise Stop("scaling down would delete the claims: set the StatefulSet's whenScaled to Retain")
        print("Stopping the pods.", flush=True)
        patch = '--patch={"spec":{"replicas":0}}'
        self._set = json.loads(self._namespace.run("patch", "statefulset", self._name, patch, "-ojson"))
        selector = f"--selector={LABEL}={self._name}"
        self._namespace.run("delete", "jobs", selector)
        self._namespace.wait(
            lambda: [*self._pods(), *self._namespace.find("pods", selector)],
            "has not stopped. If its node is switched off, delete it with --force, and repeat the command",
        )
        self._namespace.wait(
            lambda: [
                name for name, claim in self._all_claims().items() if "deletionTimestamp" in claim["metadata"]
            ],
            "is still being deleted. Delete the pods that use this claim, and repeat the command",
        )

    def _inspect(self) -> dict[str, Json]:
        pods = list(self._claims())
        if not set(pods) & set(self._initial_pods):
            pods.insert(0, self._initial_pods[0])
            claim = f"data-{pods[0]}"
            if claim not in self._all_claims():
                metadata = {"name": claim, "labels": self._set["spec"]["selector"]["matchLabels"]}
                body = {"metadata": metadata, "spec": self._set["spec"]["volumeClaimTemplates"][0]["spec"]}
                self._namespace.write("create", {"apiVersion": "v1", "kind": "PersistentVolumeClaim", **body})
        volumes = {}
        for pod in pods:
            volumes[pod] = self._run_job(pod, {"step": "inspect"})
            print(f"{pod}: {describe(volumes[pod])}", flush=True)
        clusters = {facts.get("cluster_id") for facts in volumes.values() if may_have_data(facts)}
        if len(clusters) == 1 and not any(facts.get("copy") for facts in volumes.values()):
            self._unchanged += ". To start the old cluster instead, scale the StatefulSet up"
        return volumes

    def _build(self, plan: Json) -> None:
        print(f"Building the new cluster on the volume of {plan['target']}.", flush=True)
        upload = f"recovery-upload-{secrets.token_hex(4)}" if self._digest else ""
        result = self._run_job(plan["target"], {"step": "build", "plan": plan, "upload": upload})
        if not result["is_built"]:
            if previous := json.loads(self._record["data"]["previous"]):
                self._namespace.write("replace", {**self._record, "data": previous})
            else:
                self._namespace.run("delete", "configmap", f"{self._name}-recovery")
            raise Stop(
                "the Job has built nothing, for the reason above. To choose a source, give this script "
                "--choose=volume, --choose=backup, --timeline or --no-backup. In place of --identity, it "
                f"takes key.txt from the Secret {self._name}-backup-identity.\n{self._unchanged}"
            )

    def _start_pods(self, plan: Json) -> None:
        self._check_target(plan)
        print("Starting the pods.", flush=True)
        replicas = max(len(self._initial_pods), int(plan["target"].rpartition("-")[2]) + 1)
        if self._set["spec"]["replicas"] < replicas:
            self._namespace.run("scale", "statefulset", self._name, f"--replicas={replicas}")

        def list_unready() -> list[str]:
            ready = [name for name, pod in self._pods().items() if is_ready(pod)]
            return [name for name in self._initial_pods if name not in ready]

        self._namespace.wait(
            list_unready,
            "is not ready. Read its events and log. To join, it needs the recovered root password. "
            f"Repeat the command to wait longer. {self._reset}",
        )

    def _run_job(self, pod: str, step: Json) -> Any:
        """Print the output of a step, and return its result. A failed Job stays until the next run."""
        namespace = self._namespace
        self._check_stopped()
        job = namespace.write("create", make_job(self._set, pod, step, self._options.image))["metadata"][
            "name"
        ]
        try:
            runner = self._wait_for_start(job, pod)
        except Stop:
            namespace.run("delete", "job", job, "--ignore-not-found")  # or it might start unattended
            raise
        if step.get("upload"):
            # A broken connection can look like the end of the file.
            receive = (
                'cd "${ETCD_DATA_DIR%/*}" && cat >"$0.part" && '
                'echo "$1  $0.part" | sha256sum -c && mv "$0.part" "$0"'
            )
            with self._options.snapshot.open("rb") as file:
                command = ["sh", "-c", receive, step["upload"], self._digest]
                namespace.run("exec", "-i", runner, "--container=etcd", "--", *command, stdin=file)
        end = self._wait_for_end(runner)
        log = namespace.run("logs", runner, "--container=etcd").strip()
        if end["exitCode"]:
            raise Stop(f"the Job {job} has failed ({end.get('reason')}):\n{log.rstrip('.')}")
        output, _, result = log.rpartition("\n")
        # `etcdpyutl recover` ends with the steps that this script takes.
        for line in output.partition("Next steps:")[0].strip().splitlines():
            print(f"  {line}".rstrip(), flush=True)
        namespace.run("delete", "job", job)
        self._check_stopped()
        return json.loads(result)

    def _wait_for_start(self, job: str, member: str) -> str:
        """Return the name of a Job's pod, when it runs or has ended. Until then, print what holds it up."""
        shown = set()
        pods: dict[str, Json] = {}

        def list_waiting() -> list[str]:
            pods.update(self._namespace.find("pods", f"--selector=job-name={job}"))
            if any(pod["status"]["phase"] != "Pending" for pod in pods.values()):
                return []
            for event in self._namespace.find("events", "--field-selector=type=Warning").values():
                name = event["involvedObject"].get("name")
                line = f"  {name}: {event.get('message')}"
                if name in (job, *pods, f"data-{member}") and line not in shown:
                    shown.add(line)
                    print(line, flush=True)
            return [f"the Job {job}"]

        self._namespace.wait(
            list_waiting,
            "has not started. Remove the cause above, and repeat the command. Only if the volume is lost for "
            f"good, run `{self._kubectl} delete pvc data-{member}`",
        )
        return next(iter(pods))

    def _wait_for_end(self, name: str) -> Any:
        """Return how a pod's container has ended. An injected sidecar may keep the pod itself running."""
        while True:
            pod = self._namespace.get("pod", name)
            if not pod or "deletionTimestamp" in pod["metadata"]:
                raise Stop(
                    f"the pod {name} was deleted. Repeat the command, unless someone else is running it"
                )
            if pod["status"]["phase"] == "Failed" and "message" in pod["status"]:
                raise Stop(f"the pod {name} has failed: {pod['status']['message']}")
            if end := container_state(pod).get("terminated"):
                return end
            if pod["status"]["phase"] == "Failed":
                raise Stop(f"an init container of the pod {name} has failed")
            time.sleep(POLL_SECONDS)

    def _check_stopped(self) -> None:
        if self._version(self._read_stateful_set()) != self._version(self._set):
            raise Stop("something has changed the StatefulSet. Pause Argo CD or Flux, and repeat the command")

    def _check_target(self, plan: Json) -> None:
        if self._claims().get(plan["target"]) != plan["claim"]:
            raise Stop(
                f"the claim of {plan['target']}, which holds the new cluster, was deleted. {self._reset}"
            )

    def _read_stateful_set(self) -> Any:
        return json.loads(self._namespace.run("get", "statefulset", self._name, "-ojson"))

    @staticmethod
    def _version(stateful_set: Json) -> str:
        """Return a text that changes whenever the StatefulSet is scaled or replaced."""
        return f"{stateful_set['metadata']['uid']}/{stateful_set['metadata']['generation']}"

    def _pods(self) -> dict[str, Json]:
        pods = self._namespace.find("pods", f"--selector=app={self._name}")
        return {name: pod for name, pod in pods.items() if re.fullmatch(rf"{self._name}-\d+", name)}

    def _all_claims(self) -> dict[str, Json]:
        claims = self._namespace.find("pvc")
        return {
            name: claim for name, claim in claims.items() if re.fullmatch(rf"data-{self._name}-\d+", name)
        }

    def _claims(self) -> dict[str, str]:
        """Return the uids of the claims that can have data, by pod. The others wait for a new volume."""
        return {
            name.removeprefix("data-"): claim["metadata"]["uid"]
            for name, claim in self._all_claims().items()
            if claim["spec"].keys() & {"volumeName", "selector", "dataSource", "dataSourceRef"}
        }

    def _phase(self) -> str:
        return str(self._record["data"]["phase"]) if self._record else "done"

    def _save(self, phase: str, plan: Json, **more: str) -> None:
        """Store the progress. The API server refuses if another run has stored its own meanwhile."""
        new = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": f"{self._name}-recovery"}}
        data = {"phase": phase, "plan": json.dumps(plan), "time": time.strftime("%Y-%m-%d %H:%M %Z")}
        verb = "replace" if self._record else "create"
        self._record = self._namespace.write(verb, {**(self._record or new), "data": data | more})


def main() -> None:
    options = parse_arguments(sys.argv[1:])
    try:
        Recovery(options, Namespace(options)).run()
    except (Stop, OSError) as error:
        sys.exit(f"Error: {error}.")
    except KeyboardInterrupt:
        sys.exit("Interrupted. Repeat the command to continue, and do not scale the StatefulSet yourself.")


if __name__ == "__main__":
    main()
