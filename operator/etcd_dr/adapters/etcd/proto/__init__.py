"""The subset of etcd's API that etcd-dr uses, and its generated stubs (see README.md and docs/decisions.md, 1).

Do not edit the `*_pb2*` files. Edit the .proto files and run `make stubs`.
"""
