"""Judges the figures of incidents, and prints them as a table."""

from typing import TYPE_CHECKING, Any

from .incident import NOT_RUN

if TYPE_CHECKING:
    from .incident import Incident, Limit
    from .scene import Figures


def judge(incident: Incident, ours: Figures, theirs: Figures) -> Figures:
    """Return the result of an incident: the figures of both servers, and a row for each limit."""
    rows = [
        {
            "figure": limit.text,
            "etcdpy": ours.get(limit.figure),
            "etcd": theirs.get(limit.figure),
            "limit": f"{limit.ratio} x etcd" if limit.maximum is None else limit.maximum,
            "verdict": _verdict(limit, ours, theirs),
        }
        for limit in incident.limits
    ]
    return {"name": incident.name, "text": incident.text, "rows": rows, "etcdpy": ours, "etcd": theirs}


def best_of(incident: Incident, *runs: Figures) -> Figures:
    """Return the lowest value of each limited figure in several runs, or a run that has failed."""
    for run in runs:
        if "error" in run or "not_run" in run:
            return run
    names = (limit.figure for limit in incident.limits if runs[0].get(limit.figure) is not None)
    return runs[0] | {name: min(run[name] for run in runs) for name in names}


def markdown(incidents: list[Figures], scale: float) -> str:
    lines = ["| incident | figure | etcdpy | etcd | limit | result |", "|---|---|--:|--:|--:|---|"]
    for incident in incidents:
        title = f"`{incident['name']}`: {incident['text']}"
        reason = incident["etcdpy"].get("not_run") or incident["etcd"].get("not_run")
        for row in incident["rows"]:
            numbers = [_cell(row[column]) for column in ("etcdpy", "etcd", "limit")]
            verdict = f"{row['verdict']}: {reason}" if reason else row["verdict"]
            lines.append(f"| {' | '.join([title, row['figure'], *numbers, verdict])} |")
            title = ""
    if scale != 1:
        lines += ["", f"The sizes were multiplied by {scale}."]
    return "\n".join(lines)


def _verdict(limit: Limit, ours: Figures, theirs: Figures) -> str:
    if "not_run" in ours or "not_run" in theirs:
        return NOT_RUN
    if ours.get(limit.figure) is None:
        return "error"
    if "error" in theirs:
        return "error with etcd"
    return limit.verdict(ours[limit.figure], theirs[limit.figure])


def _cell(value: Any) -> str:
    if value is None or isinstance(value, str):
        return value or "-"
    return f"{value:,.0f}" if value >= 10 else f"{value:.2g}"
