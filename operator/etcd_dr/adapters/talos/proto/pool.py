"""A private protobuf descriptor pool for the generated Talos modules.

Talos uses the generic package names `common`, `machine` and `time`. If other stubs registered the same names in the
global pool, the import would fail with "duplicate symbol".
"""

from __future__ import annotations

from google.protobuf.descriptor_pool import DescriptorPool

_POOL = DescriptorPool()


def Default() -> DescriptorPool:  # noqa: N802 - the name that generated modules call
    return _POOL
