"""Predicts what Kubernetes does with restored data, and prevents the harm that could not be undone.

`states.py` has the two states that are compared. Each rule yields effects for the user and edits of the restored data,
and `analysis.py` runs the rules. The protobuf field numbers are from the generated.proto files in k8s.io/api.
"""
