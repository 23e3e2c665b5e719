"""The ways in which a disk damages a database file. All of them change the file in place."""

import os
from typing import TYPE_CHECKING

from tests.damage.pages import BRANCHES, FREE_LIST, MAIN, META_PAGE, OVERFLOWS

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path
    from random import Random

    from tests.damage.pages import Image

PAGE_FAULTS = ("bit", "zeroed", "stale")
LMDB_PAGES = (META_PAGE, MAIN, FREE_LIST, BRANCHES, OVERFLOWS)


def inflict(fault: str, target: str, path: Path, images: Sequence[Image], rng: Random) -> str:
    """Damage a file, and return a description of the damage.

    Args:
        fault: one of `PAGE_FAULTS`, `truncated` or `deleted`.
        target: for a fault of a page, a table or one of `LMDB_PAGES`.
        images: states of the file. The last one is the current state.
    """
    image = images[-1]
    if fault == "deleted":
        path.unlink()
        return "deleted"
    if fault == "truncated":
        end = max(page.live[0].stop for pages in image.pages.values() for page in pages)
        last_page = (end - 1) // image.page_bytes * image.page_bytes
        size = rng.choice((0, rng.randrange(2 * image.page_bytes), rng.randrange(last_page), last_page))
        os.truncate(path, size)
        return f"truncated from {len(image.data)} to {size} bytes"
    if fault == "stale":
        number, content = _stale_page(target, images, rng)
        overwrite(path, number * image.page_bytes, content)
        return f"page {number} is stale"
    page = rng.choice(image.pages[target])
    if fault == "zeroed":
        overwrite(path, page.number * image.page_bytes, bytes(image.page_bytes))
        return f"page {page.number} is zeroed"
    offset, bit = rng.choice([offset for span in page.live for offset in span]), rng.randrange(8)
    overwrite(path, offset, bytes([image.data[offset] ^ 1 << bit]))
    around = image.data[max(offset - 12, 0) : offset], image.data[offset : offset + 12]
    return f"bit {bit} of byte {offset % image.page_bytes} of page {page.number} is flipped, between {around}"


def change_text(path: Path, text: bytes) -> None:
    """Flip a bit in each copy of a text in a file."""
    parts = path.read_bytes().split(text)
    assert len(parts) > 1, f"{path} does not contain {text!r}"
    offset = -1
    for part in parts[:-1]:
        offset += len(part) + len(text)
        overwrite(path, offset, bytes([text[-1] ^ 1]))


def overwrite(path: Path, offset: int, data: bytes) -> None:
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(data)


def _stale_page(target: str, images: Sequence[Image], rng: Random) -> tuple[int, bytes]:
    """Return the number of a page and an earlier content of it, as if the disk had lost a write.

    An earlier page of the same table is preferred, because it looks right. A page that has never changed gets
    the content of a page of another table, under its own number.
    """
    *earlier, image = images
    numbers = [page.number for page in image.pages[target]]
    changed = [
        (number, old)
        for old in earlier
        for number in numbers
        if old.content(number).strip(b"\0") and old.content(number) != image.content(number)
    ]
    alike = [(number, old) for number, old in changed if any(p.number == number for p in old.pages[target])]
    if changed:
        number, old = rng.choice(alike or changed)
        return number, old.content(number)
    number = rng.choice(numbers)
    other = rng.choice([page for page in image.pages["key"] + image.pages["index"] if page.number != number])
    return number, image.content(number)[:8] + image.content(other.number)[8:]
