"""A client for etcd's gRPC API that connects to one member at a time, with or without TLS.

The stubs are generated from this project's own .proto files (docs/decisions.md, 1).
"""

import os

# gRPC's C core logs every failed handshake to stderr, which duplicates etcd-dr's more detailed errors. gRPC reads this
# variable at import time, so it must be set before any submodule imports grpc.
os.environ.setdefault("GRPC_VERBOSITY", "NONE")
