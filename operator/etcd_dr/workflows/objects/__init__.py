"""Workflows that find, compare and restore individual Kubernetes objects.

Fields are identified by their protobuf field numbers, so no schema is needed. A restore sends the stored bytes to the
API server with new UIDs. The rules for individual resource types are in `domain/objects`.
"""
