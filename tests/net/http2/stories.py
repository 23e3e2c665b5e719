"""HPACK stories: sequences of header lists with the blocks that other encoders produced for them.

A story file is JSON: {"encoder": "...", "cases": [{"wire": hex, "headers": [[name, value], ...]}, ...]}. The
files were written by `python -m tests.net.http2.make_stories`, which needs the other implementations; reading
them does not.
"""

import json
import random
from pathlib import Path

Pairs = list[tuple[str, str]]

DIRECTORY = Path(__file__).parent / "stories"
STORY_NAMES = sorted(path.stem for path in DIRECTORY.glob("*.json"))


def load_story(name: str) -> list[tuple[bytes, Pairs]]:
    story = json.loads((DIRECTORY / f"{name}.json").read_text())
    return [
        (bytes.fromhex(case["wire"]), [(name, value) for name, value in case["headers"]])
        for case in story["cases"]
    ]


def make_lists(seed: int, count: int) -> list[Pairs]:
    """Return header lists like those of clients: mostly equal, with some new, repeated and binary fields."""
    rng = random.Random(seed)
    methods = ["Put", "Range", "Txn", "DeleteRange", "LeaseGrant"]
    tokens = ["".join(rng.choices("abcdefghijklmnopqrstuvwxyz0123456789.-_", k=80)) for _ in range(5)]
    lists = []
    for number in range(count):
        fields = [
            (":method", rng.choice(["POST", "GET"])),
            (":scheme", rng.choice(["http", "https"])),
            (":path", f"/etcdserverpb.KV/{rng.choice(methods)}"),
            (":authority", "127.0.0.1:2379"),
            ("content-type", "application/grpc"),
            ("user-agent", "grpc-go/1.62.1"),
            ("te", "trailers"),
        ]
        if rng.random() < 0.5:
            fields.append(("grpc-timeout", f"{rng.randrange(10**8)}u"))
        if rng.random() < 0.3:
            fields.append(("authorization", rng.choice(tokens)))
        if rng.random() < 0.2:
            fields.append((f"x-{rng.choice(tokens)[:8]}-{number}", "".join(rng.choices(tokens[0], k=30))))
        if rng.random() < 0.1:
            fields.append(("octets", "".join(chr(rng.randrange(256)) for _ in range(40))))
        if rng.random() < 0.1:
            fields.append(("large", rng.choice("abc") * rng.randrange(1, 6000)))
        if rng.random() < 0.1:
            fields.append(("empty", ""))
        lists.append(fields)
    return lists
