"""Sets and describes the immutability of new blobs.

Support for version-level immutability protects nothing until a policy is set on the account, the container or the blob
("Version-level WORM policies", Microsoft Learn).
"""

from __future__ import annotations

from datetime import datetime
from typing import Any

from azure.storage.blob import ContainerProperties, ImmutabilityPolicy

from etcd_dr.config.stores.azure import AzureSection
from etcd_dr.errors import StoreMisconfigured

_CANNOT_LOCK = "etcd-dr cannot lock new blobs, because the container does not support version-level immutability"
_CANNOT_LOCK_HINT = "Enable that support, or remove the object_lock settings. See `etcd-dr docs use-object-lock`."


def lock_options(section: AzureSection, now: datetime) -> dict[str, Any]:
    """Return the SDK options that apply the store's lock settings to a new blob."""
    options: dict[str, Any] = {}
    if section.object_lock_for is not None:
        mode = "Locked" if section.object_lock_mode == "COMPLIANCE" else "Unlocked"
        options["immutability_policy"] = ImmutabilityPolicy(expiry_time=now + section.object_lock_for, policy_mode=mode)
    if section.object_lock_legal_hold:
        options["legal_hold"] = True
    return options


def describe_locking(
    section: AzureSection, container: ContainerProperties | None, *, is_probe_locked: bool
) -> tuple[bool, str]:
    """Return whether new blobs are known to be locked, and the reason. `container` is None if it cannot be read."""
    if is_probe_locked or (container is not None and (container.has_immutability_policy or container.has_legal_hold)):
        return True, "an immutability policy or a legal hold protects new blobs"
    if container is None:
        return False, "these credentials cannot read the container's immutability settings"
    if not container.immutable_storage_with_versioning_enabled:
        return False, "immutable storage was not detected on the container"
    if section.locks_objects:
        return True, "the container supports version-level immutability, and etcd-dr locks new blobs"
    return (
        False,
        "the container supports version-level immutability, but no policy that protects new blobs was detected",
    )


def advise_on_locking(section: AzureSection, container: ContainerProperties) -> str:
    is_version_level = container.immutable_storage_with_versioning_enabled
    if container.has_legal_hold or (container.has_immutability_policy and not is_version_level):
        return (
            "a container-level immutability policy or legal hold prevents etcd-dr from releasing the recovery lock "
            "and from updating records such as the snapshot index. Use version-level immutability instead."
        )
    if section.locks_objects and not is_version_level:
        return f"{_CANNOT_LOCK}. {_CANNOT_LOCK_HINT}"
    return ""


def require_lock_support(container: ContainerProperties, *, url: str) -> None:
    if not container.immutable_storage_with_versioning_enabled:
        raise StoreMisconfigured(_CANNOT_LOCK, subject=url, next_step=_CANNOT_LOCK_HINT)
