"""Predicts what Kubernetes does with restored data, prevents harm that could not be undone, and describes the result.

`states.py` has the two states that are compared. Each rule yields effects for the user and edits of the restored data,
and `analysis.py` runs the rules. An edit must prevent harm that cannot be undone, and must be harmless even if the newer
state is the mistake that the restore is meant to undo. Any other problem is only named.

The protobuf field numbers are from the generated.proto files in k8s.io/api.
"""
