"""Reduces the samples of all rounds to medians, ratios and curves."""

from collections import defaultdict
from dataclasses import dataclass, replace
from statistics import median
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Iterator

REFERENCE, CANDIDATE = ROLES = "reference", "candidate"
# The `load` of a sample is its offered rate as a multiple of the reference's highest rate, or `HIGHEST`.
HIGHEST, HALF = 0, 0.5


@dataclass(frozen=True)
class Medians:
    """The medians of one server at one load of a case."""

    offered: float
    rate: float
    cpu_us: float
    main_us: float
    p99_ms: float


@dataclass(frozen=True)
class Comparison:
    """One case.

    Attributes:
        medians: for each role, the figures by load.
        rates: each role's highest rate in the round with the median ratio. The machine's speed varies, so
            only rates of the same round can be compared.
        ratios: the ratio of the rates in each round.
    """

    setup: str
    name: str
    medians: dict[str, dict[float, Medians]]
    rates: dict[str, float]
    ratios: list[float]

    @property
    def ratio(self) -> float:
        return _ratio(self.rates)

    def highest(self, role: str) -> Medians:
        return self.medians[role][HIGHEST]

    def p99_at_half(self, role: str) -> float:
        return self.medians[role][HALF].p99_ms

    def curve(self, role: str) -> list[tuple[float, float]]:
        """Return the offered rates with their p99, in rising order."""
        points = (one for load, one in self.medians[role].items() if load != HIGHEST)
        return sorted((one.offered, one.p99_ms) for one in points)

    @property
    def cores(self) -> float | None:
        """The cores that the reference needs to match the candidate's main thread, if that was measured."""
        main_us = self.highest(CANDIDATE).main_us
        return self.highest(REFERENCE).cpu_us / main_us if main_us else None


def compare(result: dict[str, Any]) -> list[Comparison]:
    """Return the cases that have a highest rate and a latency for both servers, in the order of the run.

    A load counts if more than half of the rounds have it. The others ended at a lower load, or have failed.
    If a server has run in two ways, the better median of each figure counts.
    """
    runs: dict[tuple[str, str], dict[tuple[str, float, str], list[dict[str, Any]]]] = {}
    for one_round in result["rounds"]:
        for sample in one_round["samples"]:
            case = runs.setdefault((sample["setup"], sample["case"]), defaultdict(list))
            case[sample["role"], sample["load"], sample["server"]].append(sample)
    comparisons = []
    for key, case in runs.items():
        medians: dict[str, dict[float, Medians]] = {role: {} for role in ROLES}
        for (role, load, _), samples in case.items():
            if len(samples) > len(result["rounds"]) / 2:
                found = _medians(samples)
                medians[role][load] = _best(found, medians[role].get(load, found))
        if all(HIGHEST in loads and HALF in loads for loads in medians.values()):
            rounds = sorted(_rates_by_round(result, key), key=_ratio)
            middle = rounds[(len(rounds) - 1) // 2]
            comparisons.append(Comparison(*key, medians, middle, list(map(_ratio, rounds))))
    return comparisons


def _ratio(rates: dict[str, float]) -> float:
    return rates[CANDIDATE] / rates[REFERENCE]


def _rates_by_round(result: dict[str, Any], key: tuple[str, str]) -> Iterator[dict[str, float]]:
    """Yield each role's highest rate, for the rounds in which both have one."""
    for one_round in result["rounds"]:
        rates: dict[str, float] = {}
        for sample in one_round["samples"]:
            if (sample["setup"], sample["case"]) == key and sample["load"] == HIGHEST:
                rates[sample["role"]] = max(sample["rate"], rates.get(sample["role"], 0))
        if len(rates) == len(ROLES):
            yield rates


def _best(one: Medians, other: Medians) -> Medians:
    faster = max(one, other, key=lambda each: each.rate)
    return replace(faster, cpu_us=min(one.cpu_us, other.cpu_us), p99_ms=min(one.p99_ms, other.p99_ms))


def _medians(samples: list[dict[str, Any]]) -> Medians:
    def of(name: str) -> float:
        return float(median(sample.get(name, 0) for sample in samples))

    return Medians(of("offered"), of("rate"), of("cpu_us"), of("main_us"), of("p99_ms"))
