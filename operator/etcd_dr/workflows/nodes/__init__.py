"""Read-only discovery and inspection of control-plane nodes, and their comparison with snapshots."""
