"""The object store adapter for Google Cloud Storage.

Only this package imports Google's SDK, and it translates all SDK errors to etcd-dr errors.
"""

import logging
import warnings

# The SDK logs failures that it also raises, and it warns about the age of the Python release when it is imported.
warnings.filterwarnings("ignore", module=r"google\.(api_core|auth|cloud|oauth2)\b")
logging.getLogger("google").addHandler(logging.NullHandler())
logging.getLogger("google").propagate = False

from etcd_dr.adapters.stores.gcs.store import GcsObjectStore  # noqa: E402

__all__ = ["GcsObjectStore"]
