"""Cluster recovery: assessment, planning and execution.

Assessment and planning are read-only. All platforms share one executor and one journal format, and differ only in their
steps. A journal entry is written locally and to the store before and after every step, so a recovery can be resumed or
aborted at any point, from any machine. A cluster can have only one recovery in progress.
"""
