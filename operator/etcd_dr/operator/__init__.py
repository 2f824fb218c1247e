"""The long-running operator process: a scheduler, a controller per cluster, metrics and health endpoints.

The operator does not require Kubernetes. It keeps durable state in the store and rebuilds all other state after a
restart.
"""
