"""Workflows that find, compare and restore individual Kubernetes objects.

`sources` opens a database or a member's recent history, and `find` selects objects from it. `plan`, `write` and
`dry_run` use the Kubernetes API server.
"""
