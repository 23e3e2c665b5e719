"""The order of the keys in a batch."""

import random

from etcdpy.backend.batch import BLOCK_KEYS_MAX, Overlay


def test_keys_of_many_blocks_are_found_in_order():
    choice, overlay = random.Random(1), Overlay()

    def key():
        return choice.randbytes(3)

    for count in (1, 3 * BLOCK_KEYS_MAX, 5, 300, BLOCK_KEYS_MAX, 1, 4 * BLOCK_KEYS_MAX):
        overlay.values.update((key(), None) for _ in range(count))
        ordered = sorted(overlay.values)
        assert overlay.keys() == ordered
        for limit in (0, 1, 10, BLOCK_KEYS_MAX + 1):
            for start, end in (sorted((key(), key())), sorted(choice.choices(ordered, k=2))):
                inside = [one for one in ordered if start <= one < end]
                assert overlay.keys(start, end, limit) == inside[: limit or None]
                assert overlay.keys(end, start, limit) == []
    overlay.discard()
    assert overlay.keys() == []
