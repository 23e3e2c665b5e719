"""Reads and parses `/metrics` and other HTTP pages of a server."""

import re
import urllib.request
from dataclasses import dataclass, field

SECONDS_MAX = 60.0
_SAMPLE = re.compile(r"(?P<name>[a-zA-Z_:][\w:]*)(?:\{(?P<labels>.*)\})? (?P<value>\S+)$")
_LABEL = re.compile(r'(\w+)="((?:[^"\\]|\\.)*)"')

Labels = tuple[tuple[str, str], ...]


@dataclass
class Scrape:
    """The metrics of one response of `/metrics`."""

    types: dict[str, str] = field(default_factory=dict)
    helps: dict[str, str] = field(default_factory=dict)
    values: dict[tuple[str, Labels], float] = field(default_factory=dict)

    def value(self, name: str, /, **labels: str) -> float:
        """Return the sample with these labels, or 0 if there is none, as for an unused counter."""
        return self.values.get((name, tuple(sorted(labels.items()))), 0.0)

    def label_names(self) -> set[tuple[str, tuple[str, ...]]]:
        """Return the name of each sample with the names of its labels."""
        return {(name, tuple(label for label, _ in labels)) for name, labels in self.values}

    def all_of(self, name: str) -> dict[Labels, float]:
        """Return the samples with this name that are not zero."""
        return {labels: value for (one, labels), value in self.values.items() if one == name and value}


def scrape(endpoint: str) -> Scrape:
    """Read the metrics of a server."""
    return parse(fetch(endpoint, "/metrics").text)


def parse(text: str) -> Scrape:
    """Parse a page of metrics. A line that Prometheus could not parse raises an `AssertionError`."""
    page = Scrape()
    for line in text.splitlines():
        if line.startswith("# TYPE "):
            _, _, name, kind = line.split()
            assert name not in page.types, f"two metrics are named {name}"
            page.types[name] = kind
        elif line.startswith("# HELP "):
            _, _, name, help_text = line.split(" ", 3)
            page.helps[name] = help_text
        elif not line.startswith("#"):
            sample = _SAMPLE.match(line)
            assert sample is not None, f"not a sample: {line}"
            key = (sample["name"], tuple(sorted(_LABEL.findall(sample["labels"] or ""))))
            assert key not in page.values, f"two samples of {line}"
            page.values[key] = float(sample["value"])
    return page


@dataclass(frozen=True)
class Page:
    """An HTTP response. Header names are lowercase."""

    status: int
    text: str
    headers: dict[str, str]


def fetch(endpoint: str, path: str, method: str = "GET", headers: dict[str, str] | None = None) -> Page:
    """Return the response, also if its status is an error."""
    request = urllib.request.Request(f"http://{endpoint}{path}", method=method, headers=headers or {})
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), _EveryStatus())
    with opener.open(request, timeout=SECONDS_MAX) as response:
        named = {name.lower(): value for name, value in response.headers.items()}
        return Page(response.status, response.read().decode(), named)


class _EveryStatus(urllib.request.HTTPErrorProcessor):
    """Returns error responses instead of raising exceptions."""

    def http_response(self, request, response):  # type: ignore[no-untyped-def]
        return response
