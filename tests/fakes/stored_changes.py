"""Changes to be put behind a database, made of records as they would be stored.

records.add(changes_of([(place, record), ...]))
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from etcd_dr.domain.changes.payload import ChangeBatch


def changes_of(records: Sequence[tuple[bytes, bytes]]) -> ChangeBatch:
    """Return them as a cut payload names them, with other bytes between."""
    ends = np.cumsum([0, *(len(record) + 3 for _, record in records)], dtype=np.int64)
    main = [int.from_bytes(place[:8]) for place, _ in records]
    marked_sub = [int.from_bytes(place[9:17]) << 1 | (len(place) == 18) for place, _ in records]
    return ChangeBatch(
        b"".join(b"..." + record for _, record in records),
        ends[:-1] + 3,
        ends[1:],
        np.array(main, dtype=np.uint64),
        np.array(marked_sub, dtype=np.uint64),
    )
