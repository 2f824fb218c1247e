"""Value types and pure functions for checking, rehearsing and rolling back etcd upgrades.

The rules that produce upgrade findings are in `domain/health/findings/upgrades.py`.
"""
