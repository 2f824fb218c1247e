"""Configuration from `etcd-dr.yaml`, environment variables and command-line flags.

- The configuration file must remain usable while the Kubernetes API is down. It may refer to Kubernetes objects only if
  etcd runs as an ordinary workload, not as the hosting cluster's own data store.
- Unknown keys are errors, because a typo could silently disable a backup.
- Secrets come from separate files or from a cloud credential chain, never from the configuration file.
- This package parses and validates all values, so other packages can assume that they are valid.
"""
