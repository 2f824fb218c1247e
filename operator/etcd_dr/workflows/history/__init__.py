"""The one source of past key versions: etcd's own history, the change log and the snapshots.

A source has every state between two revisions (`sources.py`). `StoredHistory` lists the sources in a store, and
determines which revisions a cluster restore discarded or reused. `ClusterHistory` tries the running cluster and then
the store. tests/scenarios/test_history_sources.py compares the results with the true history of generated clusters.
"""
