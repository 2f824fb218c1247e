"""Copies snapshots and the change log between a cluster's stores, and repairs damaged objects."""
