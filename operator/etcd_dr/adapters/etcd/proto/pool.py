"""A private protobuf descriptor pool for the generated etcd stubs.

Other Python etcd clients register the `etcdserverpb` package in the global pool, and registering a different definition
there fails with "duplicate symbol". The stubs cannot use another package name, because the name is part of the gRPC
method paths. A private pool lets the stubs coexist with other clients in one process.
"""

from __future__ import annotations

from google.protobuf.descriptor_pool import DescriptorPool

_POOL = DescriptorPool()


def Default() -> DescriptorPool:  # noqa: N802 - name required by the generated code
    return _POOL
