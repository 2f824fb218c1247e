"""Keeps another user's directory usable after root has written to it.

etcd-dr creates private files, so a file of root would lock the directory's owner out. That owner can replace any entry
at any time. Therefore, only open descriptors are changed, symbolic links are not followed, and files with several hard
links are left alone.
"""

from __future__ import annotations

import os
import stat
import struct
from contextlib import suppress
from functools import cache
from pathlib import Path

_OPEN_FLAGS = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
_PRIVATE_MODES = (stat.S_IFREG | 0o600, stat.S_IFDIR | 0o700)
_CAP_CHOWN_AND_DAC_OVERRIDE = 0b11
_ACL_VERSION = 2
_ACL_USER_OBJ, _ACL_USER, _ACL_GROUP_OBJ, _ACL_MASK, _ACL_OTHER = 0x01, 0x02, 0x04, 0x10, 0x20  # linux/posix_acl.h
_ACL_NO_ID = 0xFFFFFFFF


def hand_over(descriptor: int, directory: os.stat_result) -> bool:
    """Give a private file or directory to the owner of `directory`, and return whether that user can now use it.

    If chown is not permitted, as in a container or on NFS with root_squash, an ACL grants the access.
    """
    status = os.fstat(descriptor)
    if status.st_uid == directory.st_uid:
        return True
    if _can_use_files_of_others():
        with suppress(OSError):
            os.fchown(descriptor, directory.st_uid, directory.st_gid)
            return True
    with suppress(OSError):
        os.setxattr(descriptor, "system.posix_acl_access", _format_acl(directory.st_uid, status.st_mode >> 6 & 0o7))
        return True
    return False


def hand_over_entry(folder: int, name: str, directory: os.stat_result, *, recursive: bool = False) -> None:
    """Hand over an entry of `folder` if it is a private file or directory of root. Errors are ignored."""
    with suppress(OSError):
        status = os.lstat(name, dir_fd=folder)
        if not _is_private_to_root(status) and not (recursive and stat.S_ISDIR(status.st_mode)):
            return
        descriptor = os.open(name, _OPEN_FLAGS, dir_fd=folder)
        try:
            status = os.fstat(descriptor)  # The entry may have been replaced in the meantime.
            if status.st_dev != directory.st_dev:
                return
            if _is_private_to_root(status):
                hand_over(descriptor, directory)
            if recursive and stat.S_ISDIR(status.st_mode):
                for child in os.listdir(descriptor):  # noqa: PTH208 - pathlib accepts no descriptors
                    hand_over_entry(descriptor, child, directory, recursive=True)
        finally:
            os.close(descriptor)


def inherit_owner(path: Path) -> None:
    """If root has created `path` in another user's directory, hand it over to that user. Errors are ignored."""
    if os.geteuid() != 0:
        return
    with suppress(OSError):
        folder = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            if (directory := os.fstat(folder)).st_uid != 0:
                hand_over_entry(folder, path.name, directory)
        finally:
            os.close(folder)


def _is_private_to_root(status: os.stat_result) -> bool:
    is_private = status.st_mode & ~stat.S_ISGID in _PRIVATE_MODES
    return status.st_uid == 0 and is_private and (stat.S_ISDIR(status.st_mode) or status.st_nlink == 1)


@cache
def _can_use_files_of_others() -> bool:
    """Return whether this process can change the owner of a private file and then still use the file."""
    with suppress(OSError):
        for line in Path("/proc/self/status").read_text().splitlines():
            if line.startswith("CapEff:"):
                return int(line.split()[1], 16) & _CAP_CHOWN_AND_DAC_OVERRIDE == _CAP_CHOWN_AND_DAC_OVERRIDE
    return True


def _format_acl(uid: int, permissions: int) -> bytes:
    """Return an ACL that grants access only to the file's owner and to `uid` (linux/posix_acl_xattr.h)."""
    entries = (
        (_ACL_USER_OBJ, permissions, _ACL_NO_ID),
        (_ACL_USER, permissions, uid),
        (_ACL_GROUP_OBJ, 0, _ACL_NO_ID),
        (_ACL_MASK, permissions, _ACL_NO_ID),
        (_ACL_OTHER, 0, _ACL_NO_ID),
    )
    return struct.pack("<I", _ACL_VERSION) + b"".join(struct.pack("<HHI", *entry) for entry in entries)
