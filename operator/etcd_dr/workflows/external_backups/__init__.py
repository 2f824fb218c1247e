"""Workflows that discover backups taken by other tools, verify them, and list or import them as snapshots."""
