"""Key histories and B+ tree shapes that the tests of the database reader share."""

from __future__ import annotations

import functools
import random

from fakes.bolt_file import Shape
from fakes.etcd_history import EtcdHistory

SHAPES = {
    "default": Shape(),
    "many-levels": Shape(leaf_records=2, branch_children=2),
    "small-pages": Shape(page_size=1024),
    "large-pages": Shape(page_size=65536),
    "no-inline": Shape(inline=False),
    "synced-freelist": Shape(leaf_records=5, synced_freelist=True, free_pages=30),
    "shallow-first-leaf": Shape(leaf_records=3, branch_children=4, shallow_first_leaf=True),
    "shallow-last-leaf": Shape(leaf_records=3, branch_children=4, shallow_last_leaf=True),
}


def random_history(seed: int = 1, *, writes: int = 300) -> EtcdHistory:
    history = EtcdHistory()
    rng = random.Random(seed)
    for _ in range(writes):
        key = b"/registry/pods/%03d" % rng.randrange(60)
        match rng.randrange(6):
            case 0:
                history.delete(key)
            case 1:
                history.transact([(b"%s/%d" % (key, n), rng.randbytes(n * 40)) for n in range(4)])
            case _:
                lease = rng.choice((0, 0, 5, 1 << 40, (1 << 63) - 1, -2))
                history.put(key, rng.randbytes(rng.randrange(300)), lease=lease)
    return history


@functools.cache
def long_history() -> EtcdHistory:
    """Return a history that is large enough for several workers, and has an unfinished compaction.

    The result is cached. Do not modify it.
    """
    history = EtcdHistory()
    for number in range(5000):
        if number % 7:
            history.put(b"/key/%d" % (number % 900), b"v" * (number % 50))
        else:
            history.delete(b"/key/%d" % (number % 800))
    history.put(b"/large", bytes(5000))
    history.compact(2000, max_removals=500)
    return history
