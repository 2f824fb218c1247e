"""Adapters for the Kubernetes API.

The API is optional. It can hang, deny requests or go down at any time, so backups must not depend on it.

Every call has a hard timeout, and the client library's own retries are disabled. Objects are plain JSON documents,
because the library's typed models would reject additions made by newer servers.
"""
