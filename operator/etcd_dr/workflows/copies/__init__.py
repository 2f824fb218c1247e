"""Copies snapshots and the change log between a cluster's stores, and repairs damaged objects.

`copy_snapshots` and `copy_changes` bring one store up to date from the others. `folder.py` copies or repairs one
snapshot, and `objects.py` transfers and verifies one object. The CLI runs them through `sync.py`, and the operator runs
them in separate threads for each store (`operator/copy_loops.py`).
"""
