"""Read etcd database files without etcd, to check their integrity and compute their status and HashKV.

All snapshot verification depends on this package, which guarantees the following:

- The package needs only a file or a buffer. It uses no network and no configuration.
- Only the `extending` and `transactions` modules modify a database. They work on a copy that the caller created for
  that purpose.
- If the input is damaged or malicious, `examine` reports findings and the other functions raise SnapshotDamaged. Such
  input never causes a different exception, a crash or a hang. The run time is linear in the file size.
- Only the `salvage` module returns keys from a damaged file, together with the revisions that may be missing.
- Every reachable page is checked. There is no faster mode with fewer checks, and results do not depend on the number of
  processes.
- Private memory usage is nearly independent of the file size. The file is memory-mapped (see `window`), and about 16
  bytes per record are written to unnamed temporary files.

Large files are read with the help of one worker process (see `worker_pool`). numpy is imported only after the pool is
prepared, because importing it earlier would start threads that prevent forking. This package only reports problems, and
the calling workflows decide how to handle them.
"""

from etcd_dr.boltdb.reader import (
    Source,
    Stop,
    end_of_downgrade,
    examine,
    hash_kv,
    iter_records,
    living_records,
    newest_records,
    open_versions,
    padded_end,
    peek_file,
    placed_records,
    records_with,
)

__all__ = [
    "Source",
    "Stop",
    "end_of_downgrade",
    "examine",
    "hash_kv",
    "iter_records",
    "living_records",
    "newest_records",
    "open_versions",
    "padded_end",
    "peek_file",
    "placed_records",
    "records_with",
]
