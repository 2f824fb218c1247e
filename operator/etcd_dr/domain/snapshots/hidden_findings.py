"""Findings about hidden snapshots, shared by all commands."""

from etcd_dr.domain.snapshots.evaluation import evaluate_check_failure, evaluate_hidden, hidden_warnings

__all__ = ["evaluate_check_failure", "evaluate_hidden", "hidden_warnings"]
