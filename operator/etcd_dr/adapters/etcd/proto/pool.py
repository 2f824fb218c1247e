"""A private protobuf descriptor pool for the generated etcd stubs.

Other Python etcd clients register `etcdserverpb` in the global pool, where a second, different definition fails with
"duplicate symbol". The stubs must use the same names, because the names determine the gRPC method paths. A private pool
lets them coexist with other clients in one process.
"""

from __future__ import annotations

from google.protobuf.descriptor_pool import DescriptorPool

_POOL = DescriptorPool()


def Default() -> DescriptorPool:  # noqa: N802 - name required by the generated code
    return _POOL
