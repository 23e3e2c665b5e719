#!/usr/bin/env python3
"""Recover etcdpy's StatefulSet from its volumes, its backup or a snapshot.

The script stops the pods, calls `etcdpyutl` on each volume, and starts the pods. That program decides about
the data, and moves it. Nothing is deleted. After an interruption, repeat the command.
"""

from __future__ import annotations

import argparse
import copy
import hashlib
import json
import os
import re
import shlex
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

# A Kubernetes object, or the output of `etcdpyutl recover`.
Json = dict[str, Any]

LABEL = "etcdpy/recovery"
POLL_SECONDS = 1.0
VOLUME_FIELDS = {"volumeName", "selector", "dataSource", "dataSourceRef"}
MOMENTS = ["time", "revision", "index"]
PASSED_ON = [*MOMENTS, "timeline", "allow-missing-log", "skip-hash-check"]
# The flags that decide which data the cluster gets. A finished recovery is not repeated with the same.
DECISIVE = ["volume", "choose", "no-backup", "bump-revision", *PASSED_ON, "go-back"]
# The steps that call `etcdpyutl recover-cluster`, which finds the sources. The others call `recover`.
SOURCE_STEPS = ("check", "try", "build")


class Stop(Exception):
    """The recovery cannot go on. The message says why, and what to do."""


def parse_arguments(words: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    add = parser.add_argument
    add("name", help="the StatefulSet")
    add("-n", "--namespace", required=True)
    add("--context", help="kubectl's context")
    add("--volume", metavar="POD", help="take this pod's volume, whatever the other volumes have")
    source = parser.add_mutually_exclusive_group().add_argument
    source("--choose", choices=["volume", "backup"], help="take this one, even if the other has more")
    source("--snapshot", type=Path, metavar="FILE", help="take this local snapshot of etcd or etcdpy")
    source("--time", help="take the backup at this time, such as 2026-01-31T14:05:00Z")
    source("--revision", type=int, help="take the backup at this revision")
    source("--index", type=int, help="take the backup at this Raft entry")
    source("--go-back", nargs="?", const="previous", metavar="ID", help="return to the replaced cluster")
    add("--timeline", metavar="ID", help="the backup's timeline")
    add("--no-backup", action="store_true", help="do not read the backup")
    add("--bump-revision", type=int, metavar="N", help="add exactly N to the highest revision")
    add("--allow-missing-log", action="store_true", help="accept a volume that has lost its log")
    add("--skip-hash-check", action="store_true", help="accept a copy of a database as the snapshot")
    add("--without-login", action="store_true", help="accept that the cluster loses its authentication")
    add("--image", help="for the Jobs (default: that of the pods)")
    add("--timeout", type=int, default=300, help="seconds for pods to stop or start (default: 300)")
    options = parser.parse_args(words)
    # An unset shell variable must not turn a point in time into the latest state.
    for name, value in vars(options).items():
        if value == "" or (type(value) is int and value < 1):
            parser.error(f"{name.replace('_', '-')} cannot be {value!r}")
    # An age such as 10m would count from the start of a Job, which can be much later.
    if options.time and not re.fullmatch(r"\d{4}-\d\d-\d\dT[\d:.]+(Z|[+-][\d:]+)", options.time):
        parser.error("write --time with its zone, such as 2026-01-31T14:05:00Z")
    takes_backup = options.choose == "backup" or format_flags(options, MOMENTS)
    if takes_backup and options.no_backup:
        parser.error("--no-backup leaves nothing to recover from")
    options.takes_volume = not (takes_backup or options.snapshot)
    return options


def format_flags(options: argparse.Namespace, names: list[str]) -> list[str]:
    values = {name: getattr(options, name.replace("-", "_")) for name in names}
    return [f"--{name}" if value is True else f"--{name}={value}" for name, value in values.items() if value]


def describe_remedy(result: Json, name: str) -> str:
    """Return what this script offers against a failure of `etcdpyutl`, as the end of a sentence."""
    failure = result.get("failure")
    if "commands" in result and result.get("code") == "timeline":
        return ". To choose, give this script one of these timelines as --timeline"
    if "commands" in result:
        return ". To choose, give this script --volume=POD --choose=volume, or --choose=backup"
    remedy = ""
    if failure == "key":
        remedy = f". In place of --identity, this script takes key.txt from the Secret {name}-backup-identity"
    if failure in ("key", "archive") and not result["needs_archive"]:
        remedy += f". If the {failure} is lost, pass --no-backup"
    return remedy


def member_container(pod: Json) -> Json:
    return next((container for container in pod["containers"] if container["name"] == "etcd"), {})


def make_job(stateful_set: Json, pod_name: str, step: Json, image: str = "") -> Json:
    """Return a Job with the settings of one member. It gets the member's volume, unless it only reads."""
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
    # The Job starts in the data volume. Without -P, an older image would import modules from there.
    command = ("python3", "-Puc", program, json.dumps(step))
    # The kubelet expands $(NAME) in a command, and turns $$ into $.
    container["command"] = [word.replace("$", "$$") for word in command]
    container["image"] = image or container["image"]
    others = [variable for variable in container["env"] if variable["name"] != "ETCD_NAME"]
    container["env"] = [{"name": "ETCD_NAME", "value": pod_name}, *others]
    mounts = container["volumeMounts"]
    mounts.append({"name": "etcdpy-identity", "mountPath": "/etc/etcd-identity"})
    identity = {"secretName": f"{name}-backup-identity", "optional": True, "defaultMode": 0o440}
    data: Json = {"persistentVolumeClaim": {"claimName": f"data-{pod_name}"}}
    if step["step"] in ("check", "plan"):
        data = {"emptyDir": {}}
    pod["volumes"] += [{"name": "data", **data}, {"name": "etcdpy-identity", "secret": identity}]
    # The backup's claim may be lost too, and would keep the pod from starting.
    if step["step"] not in SOURCE_STEPS or "--without=archive" in step["words"]:
        pod["volumes"] = [volume for volume in pod["volumes"] if volume["name"] != "backup"]
        container["volumeMounts"] = [mount for mount in mounts if mount["name"] != "backup"]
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
    return conditions.get("Ready") == "True" and not is_deleted(pod)


def is_deleted(body: Json) -> bool:
    return "deletionTimestamp" in body["metadata"]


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
        # Nobody would see a prompt. A kuberc can add one to `delete`, or change the output of any command.
        streams = streams or {"stdin": subprocess.DEVNULL}
        variables = {**os.environ, "KUBERC": "off"}
        command = [*self.command, *words]
        done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False, **streams)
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

    def disown_replicas(self, name: str) -> None:
        """Remove the claim of `kubectl scale` on a StatefulSet, at which a resize with Helm 4 would fail."""
        body = json.loads(self.run("get", "statefulset", name, "--show-managed-fields", "-ojson"))
        owners = body["metadata"].get("managedFields", [])
        others = [owner for owner in owners if owner.get("subresource") != "scale"]
        if others != owners:
            patch = json.dumps({"metadata": {"managedFields": others}})
            self.run("patch", "statefulset", name, "--type=merge", f"--patch={patch}")

    def pause(self, since: float, problem: str) -> None:
        """Sleep between two polls. Report the problem if it has lasted too long."""
        if time.monotonic() > since + self._timeout:
            raise Stop(f"after {self._timeout} s, {problem}")
        time.sleep(POLL_SECONDS)


class Recovery:
    """The steps for one StatefulSet.

    The ConfigMap NAME-recovery has the phase: `set-aside` while data is moved, then `start` and `done`. A
    repetition begins anew, unless only the start is left.
    """

    def __init__(self, options: argparse.Namespace, namespace: Namespace, resume: str) -> None:
        self._options = options
        self._namespace = namespace
        self._name = options.name
        self._resume = f"--resume-command={resume}"
        self._request = format_flags(options, DECISIVE)
        self._uploads = f"recovery-upload-{os.urandom(4).hex()}"
        self._uploaded_to = ""
        self._old_cluster = ""
        self._has_login = False  # on any volume
        self._files: dict[str, Path] = {}
        if options.snapshot:
            self._files["snapshot"] = options.snapshot
            self._request.append(f"--snapshot=<the file with the SHA-256 {read_digest(options.snapshot)}>")
        self._set = json.loads(namespace.run("get", "statefulset", self._name, "-ojson"))
        variables = member_container(self._set["spec"]["template"]["spec"]).get("env", [])
        self._settings = {variable["name"]: variable.get("value", "") for variable in variables}
        if "ETCD_JOIN" not in self._settings:
            raise Stop(f"the StatefulSet {self._name} is not from etcdpy's chart or manifests")
        # These pods join by themselves. With Helm, there are no others.
        peers = self._settings["ETCD_INITIAL_CLUSTER"].split(",")
        self._initial_pods = [peer.partition("=")[0] for peer in peers]
        self._record = namespace.get("configmap", f"{self._name}-recovery")
        self._kubectl = shlex.join(namespace.command)
        self._reset = f"To begin anew, first run `{self._kubectl} delete configmap {self._name}-recovery`"

    def run(self, scratch_dir: Path) -> None:
        last = self._record["data"] if self._record else {"phase": "done", "plan": "{}"}
        plan = json.loads(last["plan"])
        is_repeated = plan.get("request") == self._request
        if not (is_repeated and last["phase"] == "start" and self._set["spec"]["replicas"]):
            has_run = plan.get("generation") != self._set["metadata"]["generation"]
            self._refuse_mistakes(last, is_repeated=is_repeated and has_run)
            # After an interruption, the old cluster is the one that the first run has found.
            self._old_cluster = "" if has_run else plan["cluster"]
            self._check_sources()
            self._stop_pods()
            try:
                volumes = self._inspect(scratch_dir)
                plan = self._go_back(volumes) if self._options.go_back else self._recover(volumes)
            except Stop as error:
                is_moved = self._record and self._record["data"]["phase"] != "done"
                way_out = "pass --go-back" if is_moved else "scale the StatefulSet up"
                raise Stop(f"{error}.\nThe pods stay stopped. To keep the old cluster, {way_out}") from error
            self._save("start", plan)
        self._start_pods(plan)
        self._save("done", plan)

    def _refuse_mistakes(self, last: Json, *, is_repeated: bool) -> None:
        options = self._options
        is_explicit = options.volume or options.choose or options.go_back or not options.takes_volume
        if is_explicit and is_repeated:
            state = "has already finished" if last["phase"] == "done" else "has already let pods run"
            raise Stop(f"this recovery of {last['time']} {state}, so nothing was changed. {self._reset}")
        if not is_explicit and self._ready_pods():
            raise Stop(
                "a pod is ready, so nothing was changed. If the quorum was lost within the last minute, try "
                "again. To replace the data of a running cluster, pass --choose=backup, --time or --snapshot"
            )
        if options.volume and options.volume not in self._pods_with_volumes():
            raise Stop(f"--volume must be a pod that has a volume: {', '.join(self._pods_with_volumes())}")
        if self._set["spec"].get("persistentVolumeClaimRetentionPolicy", {}).get("whenScaled") == "Delete":
            raise Stop("scaling down would delete the claims: set the StatefulSet's whenScaled to Retain")

    def _check_sources(self) -> None:
        """Try the image, the backup and its key while the pods still run. `nothing` is an empty volume."""
        options = self._options
        volumes = {volume["name"]: volume for volume in self._set["spec"]["template"]["spec"]["volumes"]}
        mounted = volumes.get("backup", {}).get("persistentVolumeClaim")
        claim = mounted and self._namespace.get("pvc", mounted["claimName"])
        # A running pod may be the only one that can mount the backup's claim.
        is_exclusive = claim and "ReadWriteMany" not in claim["spec"]["accessModes"]
        if options.go_back or options.no_backup or is_exclusive:
            words = ["--recover", "--choose=nothing", "--without=archive"]
        elif options.snapshot or options.choose == "volume":
            words = ["--recover", "--choose=nothing", *format_flags(options, PASSED_ON)]
        elif options.takes_volume:
            words = ["--recover", *format_flags(options, PASSED_ON)]
        else:
            words = format_flags(options, PASSED_ON)
        result = self._run_job(self._initial_pods[0], "check", ["nothing", *words, "--dry-run"])
        # The volumes may have the data, or settle a doubt about the timeline.
        is_open = "commands" in result or (options.takes_volume and result.get("failure") == "no-source")
        if result.get("exit_code") and not is_open:
            remedy = describe_remedy({**result, "needs_archive": "--recover" not in words}, self._name)
            raise Stop(f"nothing was stopped or changed{remedy}")

    def _stop_pods(self) -> None:
        print("Stopping the pods.", flush=True)
        patch = '--patch={"spec":{"replicas":0}}'
        self._set = json.loads(self._namespace.run("patch", "statefulset", self._name, patch, "-ojson"))
        selector = f"--selector={LABEL}={self._name}"
        self._namespace.run("delete", "jobs", selector)
        since = time.monotonic()
        while pods := [*self._pods(), *self._namespace.find("pods", selector)]:
            remedy = "If its node is switched off, delete it with --force, and repeat the command"
            self._namespace.pause(since, f"{pods[0]} has not stopped. {remedy}")
        while pods := [pod for pod, claim in self._claims().items() if is_deleted(claim)]:
            remedy = "Delete the pods that use it, and repeat the command"
            self._namespace.pause(since, f"the claim of {pods[0]} is still being deleted. {remedy}")

    def _inspect(self, scratch_dir: Path) -> dict[str, Json]:
        """Return the facts of each volume. Its description becomes a file with the name of its pod."""
        pods = self._pods_with_volumes()
        if not set(pods) & set(self._initial_pods):
            pods.insert(0, self._initial_pods[0])
            if pods[0] not in self._claims():
                metadata = {"name": f"data-{pods[0]}", "labels": self._set["spec"]["selector"]["matchLabels"]}
                body = {"metadata": metadata, "spec": self._set["spec"]["volumeClaimTemplates"][0]["spec"]}
                self._namespace.write("create", {"apiVersion": "v1", "kind": "PersistentVolumeClaim", **body})
        volumes = {}
        for pod in pods:
            flags = format_flags(self._options, ["allow-missing-log"])
            volumes[pod] = self._call(pod, "inspect", ["--dry-run", *flags])
            print(f"{pod}: {volumes[pod].get('summary', 'empty')}", flush=True)
            self._has_login |= volumes[pod].get("has_login", False)
            self._files[pod] = scratch_dir / pod
            self._files[pod].write_text(json.dumps(volumes[pod]))
        return volumes

    def _recover(self, volumes: dict[str, Json]) -> Json:
        """Set all other volumes aside before one gets the new cluster, so that two can never run."""
        options = self._options
        used = [pod for pod in volumes if volumes[pod]["has_data"] and options.volume in (None, pod)]
        # `recover` names another pod if this guess is wrong.
        pods = (used if options.takes_volume else []) or set(self._initial_pods) & set(volumes)
        target = options.volume or max(sorted(pods), key=lambda pod: volumes[pod].get("revision_max") or 0)
        if options.takes_volume and (options.choose or options.volume) and not used:
            raise Stop("no such volume has data")
        if options.takes_volume and len(used) > 1:
            words = self._words_for(target, ["--without=archive"] if options.choose else [])
            choice = self._call(target, "try", [*words, "--dry-run"])
            target = choice["chosen"] if "run_on" in choice else target
        if options.choose == "volume" and not options.volume and volumes[target].get("damage"):
            raise Stop(f"the newest volume is damaged. To take it alone, pass --volume={target}")
        words = self._words_for(target, [f"--choose={target}"] if options.choose == "volume" else [])
        self._call(target, "try", [*words, "--dry-run"])
        guard = f"{self._name}-existing"
        if target not in self._initial_pods and not self._namespace.get("configmap", guard):
            raise Stop(f"{target} is no initial member. Create the ConfigMap {guard} (deploy/README.md)")
        clusters = {volumes[pod]["cluster_id"] or "unknown" for pod in volumes if volumes[pod]["has_data"]}
        plan = {"target": target, "cluster": self._old_cluster or "+".join(clusters)}
        self._set_aside([pod for pod in volumes if pod != target], plan)
        print(f"Building the new cluster on the volume of {target}.", flush=True)
        self._call(target, "build", words)
        return plan

    def _go_back(self, volumes: dict[str, Json]) -> Json:
        others = [f"--other-member={pod}" for pod in volumes]
        cluster = self._options.go_back.replace("previous", self._old_cluster or "previous")
        steps = self._call(self._initial_pods[0], "plan", [f"--go-back={cluster}", "--dry-run", *others])
        plan = {"target": max(steps["go_back"]), **steps}
        self._set_aside(steps["set_aside"], plan)
        for pod, copy_name in steps["go_back"].items():
            print(f"Putting the old data of {pod} back.", flush=True)
            self._call(pod, "go-back", ["--in-place", f"--go-back={copy_name}", self._resume])
        return plan

    def _words_for(self, target: str, more: list[str]) -> list[str]:
        """Return the arguments of `recover-cluster` that build the member `target`."""
        options = self._options
        pods = [name for name in self._files if name != "snapshot"]
        peer_url = self._settings["ETCD_INITIAL_ADVERTISE_PEER_URLS"].replace("$(ETCD_NAME)", target)
        words = [*pods, f"--name={target}", f"--initial-advertise-peer-urls={peer_url}"]
        words += ["--without-login"] if options.without_login or not self._has_login else []
        words += ["--recover"] if options.takes_volume else []
        words += ["--snapshot=snapshot"] if options.snapshot else []
        words += ["--without=archive"] if options.no_backup else []
        if options.takes_volume and options.volume:
            words += [f"--without={pod}" for pod in pods if pod != options.volume]
        return [*words, *more, *format_flags(options, [*PASSED_ON, "bump-revision"]), self._resume]

    def _set_aside(self, pods: list[str], plan: Json) -> None:
        self._save("set-aside", plan)
        for pod in pods:
            print(f"Setting the data of {pod} aside.", flush=True)
            self._call(pod, "set-aside", ["--set-aside", "--allow-missing-log", self._resume])

    def _start_pods(self, plan: Json) -> None:
        print("Starting the pods.", flush=True)
        replicas = max(len(self._initial_pods), int(plan["target"].rpartition("-")[2]) + 1)
        if self._set["spec"]["replicas"] < replicas:
            self._namespace.run("scale", "statefulset", self._name, f"--replicas={replicas}")
        self._namespace.disown_replicas(self._name)
        if not plan.get("has_quorum", True):
            print(f"The old data has no quorum. To serve it, pass --volume={plan['target']} --choose=volume.")
            return
        since = time.monotonic()
        while pods := sorted(set(self._initial_pods) - set(self._ready_pods())):
            hint = "Read its events and log. To join, it needs the recovered root password"
            remedy = f"Repeat the command to wait longer. {self._reset}"
            self._namespace.pause(since, f"{pods[0]} is not ready. {hint}. {remedy}")
        print(f"These pods are ready: {', '.join(self._initial_pods)}.")

    def _call(self, pod: str, step: str, words: list[str]) -> Any:
        """Run a step while the pods are stopped. Raises Stop if `recover` fails."""
        self._check_stopped()
        result = self._run_job(pod, step, words)
        self._check_stopped()
        for source, losses in result.get("gives_up", {}).items():
            line = f"  {source} would give up {'; '.join(losses) or 'no write that another source shows'}."
            print(line.replace(self._settings["ETCD_DATA_DIR"], pod))
        if result.get("code") == "salvage":
            raise Stop(
                f"the Job has built nothing. To accept these losses, pass --volume={pod} --choose=volume"
            )
        if result.get("exit_code"):
            raise Stop(
                f"the Job has built nothing, for the reason above{describe_remedy(result, self._name)}"
            )
        return result

    def _run_job(self, pod: str, step: str, words: list[str]) -> Any:
        """Print the output of a step, and return its result. A failed Job stays until the next run."""
        namespace = self._namespace
        files = list(self._files) if step in ("try", "plan", "build") else []
        arguments = {"step": step, "words": words, "uploads": self._uploads, "files": files}
        body = make_job(self._set, pod, arguments, self._options.image)
        job = namespace.write("create", body)["metadata"]["name"]
        try:
            runner = self._wait_for_start(job, pod)
        except Stop:
            namespace.run("delete", "job", job, "--ignore-not-found")  # or it might start unattended
            raise
        for name in files if pod != self._uploaded_to else ():
            self._upload(runner, name)
        self._uploaded_to = pod if files else self._uploaded_to
        end = self._wait_for_end(runner)
        log = namespace.run("logs", runner, "--container=etcd").strip()
        if end["exitCode"]:
            raise Stop(f"the Job {job} has failed ({end.get('reason')}):\n{log.rstrip('.')}")
        output, _, result = log.rpartition("\n")
        for line in output.strip().splitlines():
            print(f"  {line}".rstrip(), flush=True)
        namespace.run("delete", "job", job)
        return json.loads(result)

    def _upload(self, runner: str, name: str) -> None:
        # A broken connection can look like the end of the file.
        receive = (
            'mkdir -p "${ETCD_DATA_DIR%/*}/$0" && cd "${ETCD_DATA_DIR%/*}/$0" && cat >part && '
            'echo "$2  part" | sha256sum -c && mv part "$1"'
        )
        command = ["sh", "-c", receive, self._uploads, name, read_digest(self._files[name])]
        with self._files[name].open("rb") as file:
            self._namespace.run("exec", "-i", runner, "--container=etcd", "--", *command, stdin=file)

    def _wait_for_start(self, job: str, member: str) -> str:
        """Return the name of a Job's pod, when it runs or has ended. Until then, print what holds it up."""
        problem = (
            f"the Job {job} has not started. Remove the cause above, and repeat the command. Only if the "
            f"volume is lost for good, run `{self._kubectl} delete pvc data-{member}`"
        )
        shown = set()
        since = time.monotonic()
        while True:
            pods = self._namespace.find("pods", f"--selector=job-name={job}")
            if any(pod["status"]["phase"] != "Pending" for pod in pods.values()):
                return next(iter(pods))
            for event in self._namespace.find("events", "--field-selector=type=Warning").values():
                name = event["involvedObject"].get("name")
                line = f"  {name}: {event.get('message')}"
                if name in (job, *pods, f"data-{member}") and line not in shown:
                    shown.add(line)
                    print(line, flush=True)
            self._namespace.pause(since, problem)

    def _wait_for_end(self, name: str) -> Any:
        """Return how a pod's container has ended. An injected sidecar may keep the pod itself running."""
        while True:
            pod = self._namespace.get("pod", name)
            if not pod or is_deleted(pod):
                raise Stop(f"the pod {name} was deleted. Repeat the command, unless someone else runs it")
            status = pod["status"]
            states = {state["name"]: state["state"] for state in status.get("containerStatuses", [])}
            end = states.get("etcd", {}).get("terminated")
            if status["phase"] == "Failed" and ("message" in status or not end):
                raise Stop(f"the pod {name} has failed: {status.get('message', 'see its init containers')}")
            if end:
                return end
            time.sleep(POLL_SECONDS)

    def _check_stopped(self) -> None:
        """The generation changes whenever the StatefulSet is scaled."""
        current = self._namespace.get("statefulset", self._name) or {"metadata": {}}
        if any(current["metadata"].get(key) != self._set["metadata"][key] for key in ("uid", "generation")):
            raise Stop("something has changed the StatefulSet. Pause Argo CD or Flux, and repeat the command")

    def _pods(self) -> dict[str, Json]:
        pods = self._namespace.find("pods", f"--selector=app={self._name}")
        return {name: pod for name, pod in pods.items() if re.fullmatch(rf"{self._name}-\d+", name)}

    def _ready_pods(self) -> list[str]:
        return [name for name, pod in self._pods().items() if is_ready(pod)]

    def _claims(self) -> dict[str, Json]:
        """Return the claims by the names of their pods."""
        claims = self._namespace.find("pvc")
        names = [name for name in claims if re.fullmatch(rf"data-{self._name}-\d+", name)]
        return {name.removeprefix("data-"): claims[name] for name in names}

    def _pods_with_volumes(self) -> list[str]:
        """Return the pods whose claims can have data. The other claims wait for a new volume."""
        return [pod for pod, claim in self._claims().items() if claim["spec"].keys() & VOLUME_FIELDS]

    def _save(self, phase: str, plan: Json) -> None:
        """Store the progress. The API server refuses if another run has stored its own meanwhile."""
        new = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": f"{self._name}-recovery"}}
        plan = {"generation": self._set["metadata"]["generation"], **plan, "request": self._request}
        data = {"phase": phase, "plan": json.dumps(plan), "time": time.strftime("%Y-%m-%d %H:%M %Z")}
        verb = "replace" if self._record else "create"
        self._record = self._namespace.write(verb, {**(self._record or new), "data": data})


def main() -> None:
    options = parse_arguments(sys.argv[1:])
    resume = shlex.join(["python3", *sys.argv])
    try:
        with tempfile.TemporaryDirectory() as scratch_dir:
            Recovery(options, Namespace(options), resume).run(Path(scratch_dir))
    except (Stop, OSError) as error:
        sys.exit(f"Error: {error}.")
    except KeyboardInterrupt:
        sys.exit(f"Interrupted, and nothing is lost. Do not scale the StatefulSet, but run: {resume}")


if __name__ == "__main__":
    main()
