"""Keeps tests and their child processes away from the user's cloud accounts and from cloud metadata services.

The Google SDK reads some variables when it is imported, so the environment is changed before test collection.
"""

from __future__ import annotations

import atexit
import os
import shutil
import socket
import tempfile

_CLOUD_VARIABLE_PREFIXES = (
    "AWS_",
    *("AZURE_", "IDENTITY_", "IMDS_", "MSAL_", "MSI_"),
    *("API_ENDPOINT_OVERRIDE", "CLOUDSDK_", "GCE_", "GCLOUD_", "GOOGLE_", "STORAGE_EMULATOR_HOST"),
)

# A socket that is bound but not listening rejects connections, and prevents other processes from using its port.
_closed_socket = socket.socket()
_closed_socket.bind(("127.0.0.1", 0))
atexit.register(_closed_socket.close)
_CLOSED_ADDRESS = f"127.0.0.1:{_closed_socket.getsockname()[1]}"

NO_CLOUD_ACCESS = {
    "AWS_EC2_METADATA_DISABLED": "true",
    # These variables remove the metadata services and the logins of `az` and `gcloud` from the credential chains.
    "AZURE_TOKEN_CREDENTIALS": "EnvironmentCredential",
    "CLOUDSDK_CONFIG": os.devnull,
    "NO_GCE_CHECK": "true",
    # These variables apply if a test enables metadata credentials again.
    "AZURE_POD_IDENTITY_AUTHORITY_HOST": f"http://{_CLOSED_ADDRESS}",
    "GCE_METADATA_HOST": _CLOSED_ADDRESS,
    "GCE_METADATA_IP": _CLOSED_ADDRESS,
    "GCE_METADATA_TIMEOUT": "60",  # On a busy machine, a mock server can exceed the default of 3 s.
}
"""Add these variables to any child process that opens a bucket and does not inherit the environment."""


def isolate_environment() -> None:
    for name in list(os.environ):
        if name.startswith(_CLOUD_VARIABLE_PREFIXES):
            del os.environ[name]
    os.environ.update(NO_CLOUD_ACCESS)
    # The operator remembers its store directories, and a later test run can reuse their paths.
    os.environ["STATE_DIRECTORY"] = tempfile.mkdtemp(prefix="etcd-dr-state-")
    atexit.register(shutil.rmtree, os.environ["STATE_DIRECTORY"], ignore_errors=True)
