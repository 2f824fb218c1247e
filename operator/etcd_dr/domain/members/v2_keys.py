"""The keys of etcd's v2 API, which etcd 3.4 and 3.5 serve with `--enable-v2`.

These keys are stored in the Raft snapshot and the WAL, but not in the database file. No snapshot contains them, and a
cluster that is built from a database does not have them. They are identified by their top-level paths, such as
`/service`. An empty directory is not a key.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable

from etcd_dr.domain.text import escape_unprintable
from etcd_dr.hints import ShellCommand, hint

V2_KEYS = "etcd.v2_keys"
"""The code of the finding, of the difference in a plan, and of the check that needs consent."""
MANUAL = "See `etcd-dr docs protect-other-clients/the-v2-api`."
NOT_COVERED = "the cluster has keys in the v2 API, which no snapshot contains"
MIGRATION_HINT = f"Move the clients to the v3 API. Until then, export these keys regularly. {MANUAL}"
_MAX_PATHS = 5
_MAX_PATH_LENGTH = 100


def top_level_paths(keys: Iterable[str]) -> tuple[str, ...]:
    """Return the first few top-level paths of the keys, in a form that is safe to print."""
    paths = {"/" + key.lstrip("/").partition("/")[0][:_MAX_PATH_LENGTH] for key in keys}
    return tuple(map(escape_unprintable, sorted(paths)[:_MAX_PATHS]))


def export_hint(endpoint: str) -> str:
    """Return the advice for exporting the keys. `endpoint` is empty if no member serves them."""
    if not endpoint:
        return f"Export the keys from a copy of a member's data directory. {MANUAL}"
    url = shlex.quote(f"{endpoint.rstrip('/')}/v2/keys/?recursive=true")
    return hint(
        "Export the keys. If etcd uses TLS, add --cacert, --cert and --key to this command:",
        ShellCommand(f'curl --fail --output "v2-keys-$(date +%s).json" {url}'),
    )
