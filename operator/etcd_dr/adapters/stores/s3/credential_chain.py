"""S3 credentials from botocore's standard chain, which is evaluated again after a rotation.

botocore renews temporary credentials and rereads their token files, but it reads profiles and permanent keys only once.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from botocore.credentials import Credentials, ReadOnlyCredentials, create_credential_resolver
from botocore.exceptions import NoCredentialsError

from etcd_dr.adapters.stores.credential_files import file_versions
from etcd_dr.adapters.stores.s3.failures import LIBRARY_ERRORS

_MACHINE_ROLES = ("container-role", "iam-role")


class ChainCredentials(Credentials):  # type: ignore[misc]  # botocore has no type annotations
    """Thread-safe credentials that are reloaded when the shared credentials file or the config file changes.

    This object also acts as the session's only credential provider. If a reload fails, the previous credentials remain
    in use. `new_session` must not reuse a session, because a session caches the profiles.
    """

    METHOD = CANONICAL_NAME = "etcd-dr-chain"

    def __init__(self, new_session: Callable[[], Any], *, region: str | None) -> None:
        self._new_session = new_session
        self._region = region
        self._mutex = threading.RLock()
        session = new_session()
        names = [session.get_config_variable(variable) for variable in ("credentials_file", "config_file")]
        self._paths = [Path(os.path.expanduser(os.path.expandvars(name))) for name in names]  # noqa: PTH111 - as in botocore
        self._versions = file_versions(self._paths)
        self._credentials = create_credential_resolver(session, region_name=region).load_credentials()
        self.reload_count = 0

    def __getattr__(self, name: str) -> Any:
        return getattr(self._credentials, name)

    def load(self) -> ChainCredentials:
        return self

    def get_frozen_credentials(self) -> ReadOnlyCredentials:
        with self._mutex:
            if file_versions(self._paths) != self._versions:
                self.reload()
        if self._credentials is None:
            raise NoCredentialsError
        return self._credentials.get_frozen_credentials()

    def reload(self) -> None:
        with self._mutex, suppress(*LIBRARY_ERRORS):
            self._versions = file_versions(self._paths)
            resolver = create_credential_resolver(self._new_session(), region_name=self._region)
            if self._credentials is not None and self._credentials.method not in _MACHINE_ROLES:
                for method in _MACHINE_ROLES:  # A partly written file must not cause a switch to another identity.
                    resolver.remove(method)
            if (credentials := resolver.load_credentials()) is not None:
                self._credentials = credentials
                self.reload_count += 1
