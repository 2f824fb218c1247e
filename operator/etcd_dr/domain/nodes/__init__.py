"""The observed state of control-plane nodes, and the differences between the platforms that run etcd."""
