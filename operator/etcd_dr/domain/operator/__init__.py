"""Operator logic for leader election, custom resource requests and notifications."""
