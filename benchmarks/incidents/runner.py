"""Runs a list of incidents on both servers from the command line, and prints the verdicts."""

import argparse
import json
import sys
import tempfile
import time
import traceback
from contextlib import ExitStack
from itertools import groupby
from pathlib import Path
from typing import TYPE_CHECKING

from benchmarks.cluster import tls_variants
from benchmarks.tools import build_loadgen, machine, save
from tests.support.programs import candidate_kind, reference_kind

from .incident import NOT_RUN, PASSED, NotRun
from .scene import Figures, Scene
from .verdicts import best_of, judge, markdown

if TYPE_CHECKING:
    from collections.abc import Sequence

    from tests.support.programs import Kind

    from .incident import Incident


def run_group(incidents: Sequence[Incident], kind: Kind, options: argparse.Namespace) -> list[Figures]:
    """Run incidents that share a cluster. After an error, the others get a new one."""
    results: list[Figures] = []
    while len(results) < len(incidents):
        with ExitStack() as resources:
            directory = resources.enter_context(
                tempfile.TemporaryDirectory(prefix="etcdpy-bench-", dir=options.directory)
            )
            scene = Scene(kind, Path(directory), options.scale, resources)
            for number, incident in enumerate(incidents[len(results) :]):
                results.append(run_one(incident, scene, is_prepared=number > 0))
                print(f"{incident.name} {kind.name}: {json.dumps(results[-1])}", file=sys.stderr, flush=True)
                if "error" in results[-1]:
                    break
    return results


def run_one(incident: Incident, scene: Scene, *, is_prepared: bool) -> Figures:
    began = time.monotonic()
    try:
        if incident.prepare is not None and not is_prepared:
            incident.prepare(scene)
        figures = dict(incident.run(scene))
    except NotRun as reason:
        return {"not_run": str(reason)}
    except Exception as error:  # noqa: BLE001  # it is reported, and the other incidents still run
        traceback.print_exc()
        figures = {"error": repr(error)}
    rounded: Figures = json.loads(json.dumps(figures), parse_float=lambda text: round(float(text), 3))
    return {**rounded, "run_s": round(time.monotonic() - began, 1)}


def main(incidents: Sequence[Incident], description: str) -> int:
    names = [incident.name for incident in incidents]
    parser = argparse.ArgumentParser(
        description=description, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"default: all of {', '.join(names)}")
    parser.add_argument("--candidate", default="etcdpy", help="etcdpy, etcd, or the path of a server")
    parser.add_argument("--scale", type=float, default=1.0, help="factor for the numbers of keys and clients")
    parser.add_argument("--directory", type=Path, help="for the data of the members")
    parser.add_argument("--save", metavar="NAME", help="write benchmarks/results/NAME.json")
    options = parser.parse_args()
    if unknown := sorted(set(options.names) - set(names)):
        parser.error(f"unknown incidents: {', '.join(unknown)}")
    if not 0 < options.scale <= 1:
        parser.error("--scale must be above 0 and at most 1")
    build_loadgen()
    candidate, reference = candidate_kind(options.candidate), reference_kind()
    chosen = [incident for incident in incidents if incident.name in (options.names or names)]
    judged: list[Figures] = []
    result: dict[str, object] = {"machine": machine(), "scale": options.scale, "incidents": judged}
    for _, sharing in groupby(chosen, lambda incident: incident.prepare or incident.name):
        group = list(sharing)
        references = tls_variants(reference) if group[0].has_tls else [reference]
        ours, *theirs = (run_group(group, kind, options) for kind in (candidate, *references))
        judged += map(judge, group, ours, map(best_of, group, *theirs, strict=False), strict=False)
        if options.save:
            save(options.save, result)
    print(markdown(judged, options.scale))
    verdicts = {row["verdict"] for incident in judged for row in incident["rows"]} - {PASSED}
    return 0 if not verdicts else 2 if verdicts == {NOT_RUN} else 1
