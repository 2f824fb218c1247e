"""The observation and the recovery steps for etcd in a StatefulSet."""
