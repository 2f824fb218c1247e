"""Read-only workflows that discover control-plane nodes, inspect them and compare them with snapshots."""
