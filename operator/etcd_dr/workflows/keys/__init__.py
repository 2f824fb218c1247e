"""Finds past versions of etcd keys, and restores them to a running cluster.

`search.py` finds a past state of a key range, `plan.py` compares it with the cluster, and `restore.py` runs the plan.
All requests go through `KeyClient`, which needs permissions only for the selected range.
"""
