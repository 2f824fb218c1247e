"""The options, prompts and output for etcd as a systemd service."""
