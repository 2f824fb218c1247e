"""Values and rules for inspecting and restoring etcd keys, whichever application wrote them."""
