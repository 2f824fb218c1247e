"""A client for the Talos machine API, which uses gRPC with Ed25519 certificates.

- By default, each node is contacted directly, because a request that is forwarded through another node's apid service
  fails if the forwarding node is down.
- Asynchronous code is confined to this package. Callers use blocking methods with timeouts.
- All library errors, including errors raised while streaming, are translated to the exceptions in `etcd_dr.errors` (see
  connection.py).
"""
