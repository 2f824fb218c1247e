"""Recovers a cluster. Start with `restore.restore_cluster`.

The subpackages follow its phases: `inspection`, `planning` and `checks`, which are read-only, and then `execution`,
which runs the functions in `steps`. All phases get their dependencies from one `session.RecoverySession`.

All platforms share one executor and one journal format. A journal entry is written locally and to the store before and
after every step, so a recovery can be resumed or aborted at any point, from any machine. A cluster can have only one
recovery in progress.
"""
