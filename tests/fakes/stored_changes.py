"""Builds batches of changes to append to a database."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from etcd_dr.domain.changes.payload import ChangeBatch


def make_change_batch(records: Sequence[tuple[bytes, bytes]]) -> ChangeBatch:
    """Return a batch from pairs of revision key and stored record.

    As in a real change log payload, the records are separated by unrelated bytes.
    """
    ends = np.cumsum([0, *(len(record) + 3 for _, record in records)], dtype=np.int64)
    main = [int.from_bytes(revision_key[:8]) for revision_key, _ in records]
    marked_sub = [int.from_bytes(revision_key[9:17]) << 1 | (len(revision_key) == 18) for revision_key, _ in records]
    return ChangeBatch(
        b"".join(b"..." + record for _, record in records),
        ends[:-1] + 3,
        ends[1:],
        np.array(main, dtype=np.uint64),
        np.array(marked_sub, dtype=np.uint64),
    )
