"""Operation counters of the v2 store, for `/v2/stats/store`.

They match etcd's, including its quirks: a failed compare-and-delete and most attempts to modify the root
count as successes. Each member has its own counters.
"""

from __future__ import annotations

from dataclasses import asdict, dataclass


@dataclass(slots=True)
class Stats:
    """Counters since the member started. Field names and order match the JSON response."""

    getsSuccess: int = 0  # noqa: N815  # names of the JSON fields
    getsFail: int = 0  # noqa: N815
    setsSuccess: int = 0  # noqa: N815
    setsFail: int = 0  # noqa: N815
    deleteSuccess: int = 0  # noqa: N815
    deleteFail: int = 0  # noqa: N815
    updateSuccess: int = 0  # noqa: N815
    updateFail: int = 0  # noqa: N815
    createSuccess: int = 0  # noqa: N815
    createFail: int = 0  # noqa: N815
    compareAndSwapSuccess: int = 0  # noqa: N815
    compareAndSwapFail: int = 0  # noqa: N815
    compareAndDeleteSuccess: int = 0  # noqa: N815
    compareAndDeleteFail: int = 0  # noqa: N815
    expireCount: int = 0  # noqa: N815

    def count(self, operation: str, *, success: bool) -> None:
        """Count an operation."""
        name = operation + ("Success" if success else "Fail")
        setattr(self, name, getattr(self, name) + 1)

    def fields(self, watchers: int) -> dict[str, object]:
        """Return the fields of the JSON object."""
        return {**asdict(self), "watchers": watchers}
