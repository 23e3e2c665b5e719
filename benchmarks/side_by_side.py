"""Runs a measurement on etcd, on etcdpy and perhaps on an earlier etcdpy, and prints the medians."""

import argparse
from math import nan
from statistics import median
from typing import TYPE_CHECKING

from tests.support.programs import Kind, candidate_kind, reference_kind

from .tools import machine, save

if TYPE_CHECKING:
    from collections.abc import Callable


def make_parser(description: str | None) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--candidate", default="etcdpy")
    parser.add_argument("--baseline", help="an earlier etcdpy, as a third server")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--save", metavar="NAME")
    return parser


def parse_options(description: str | None) -> argparse.Namespace:
    return make_parser(description).parse_args()


def compare(
    options: argparse.Namespace, *measures: Callable[[Kind], dict[str, float]]
) -> dict[str, dict[str, float]]:
    """Let the servers take turns at each measurement. Print and return the medians of each figure."""
    kinds = {"etcd": reference_kind(), "etcdpy": candidate_kind(options.candidate)}
    if options.baseline:
        kinds["baseline"] = candidate_kind(options.baseline)
    rounds: list[dict[str, dict[str, float]]] = []
    for number in range(options.rounds):
        rounds.append({name: {} for name in kinds})
        for measure in measures:
            for name in sorted(kinds, reverse=number % 2 == 1):
                rounds[-1][name] |= measure(kinds[name])
    medians = {
        figure: {name: round(median(one[name][figure] for one in rounds), 2) for name in kinds}
        for figure in rounds[0]["etcd"]
    }
    ratios = {figure: row["etcdpy"] / (row["etcd"] or nan) for figure, row in medians.items()}
    width = max(map(len, medians))
    print(" " * width, *(f"{name:>10}" for name in kinds), " etcdpy / etcd (range of the rounds)")
    for figure, row in medians.items():
        by_round = [run["etcdpy"][figure] / run["etcd"][figure] for run in rounds if run["etcd"][figure]]
        spread = f"({min(by_round):.2f}-{max(by_round):.2f})" if by_round else ""
        values = (f"{value:10,.2f}" for value in row.values())
        print(f"{figure:{width}}", *values, f"{ratios[figure]:14.2f}", spread)
    if options.save:
        save(options.save, {"machine": machine(), "rounds": options.rounds, **medians, "samples": rounds})
    return medians
