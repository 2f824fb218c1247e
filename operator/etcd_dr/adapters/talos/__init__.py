"""A client for the Talos machine API, which uses gRPC with Ed25519 certificates.

- By default, each node is contacted directly. A request forwarded by another node's apid fails if that node is down.
- Asynchronous code is confined to this package. Callers use blocking methods with timeouts.
- All library errors, including those in streams, are translated to `etcd_dr.errors` (see connection.py).
"""
