"""Protobuf definitions for the subset of the Talos API that etcd-dr uses (see README.md and docs/decisions.md, 1).

`make stubs` generates the `*_pb2*` and `*_grpc.py` files from `*.proto`. Do not edit the generated files.
"""
