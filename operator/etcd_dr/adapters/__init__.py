"""Implementations of the interfaces in `etcd_dr.ports`, one per technology.

Adapters translate all library exceptions into etcd-dr errors and chain the cause, including exceptions raised during
iteration. They contain no policy. Decisions belong in `workflows` and `domain`.
"""
