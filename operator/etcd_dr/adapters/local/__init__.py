"""Controls the members of a test cluster, which are processes on this machine."""
