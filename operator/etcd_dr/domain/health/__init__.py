"""Evaluation of cluster and node health.

`findings` contains the health rules. `faults` and `log_causes` define the problems that recoveries also detect.
"""
