"""Evaluation of cluster and node health.

`findings` contains the health rules. `faults` and `log_causes` define the problems that are detected both by the health
rules and during a recovery.
"""
