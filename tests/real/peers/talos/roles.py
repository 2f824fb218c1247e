"""The roles allowed for each method (siderolabs/talos: internal/app/machined/pkg/system/services/machined.go).

Roles are the Organization fields of the client certificate. A method without a rule requires os:admin.
"""

from __future__ import annotations

from real.peers.talos.settings import TalosRelease

ADMIN = "os:admin"
OPERATOR = "os:operator"
READER = "os:reader"
ETCD_BACKUP = "os:etcd:backup"

_READERS = frozenset({ADMIN, OPERATOR, READER})
_OPERATORS = frozenset({ADMIN, OPERATOR})
_ADMINS = frozenset({ADMIN})

_RULES: dict[str, frozenset[str]] = {
    "EtcdSnapshot": frozenset({ADMIN, OPERATOR, ETCD_BACKUP}),
    **dict.fromkeys(("EtcdStatus", "EtcdMemberList", "EtcdAlarmList"), _READERS | {ETCD_BACKUP}),
    **dict.fromkeys(
        ("Events", "List", "Logs", "Mounts", "ServiceList", "Version", "State/Get", "State/List"), _READERS
    ),
    **dict.fromkeys(("EtcdAlarmDisarm", "EtcdDefragment", "Reboot"), _OPERATORS),
}
_ETCD_STATUS_METHODS = frozenset({"EtcdStatus", "EtcdMemberList", "EtcdAlarmList"})


def allowed_roles(method: str, release: TalosRelease) -> frozenset[str]:
    """Return the roles that may call the method."""
    allowed = _RULES.get(method, _ADMINS)
    if method in _ETCD_STATUS_METHODS and not release.backup_role_reads_status:
        allowed -= {ETCD_BACKUP}
    return allowed
