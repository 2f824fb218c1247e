"""The rules for etcd processes on the local machine, which the demo and the tests use."""
