"""Models that define all public JSON formats of etcd-dr.

These formats are used for command output, the status page's API, webhook payloads and the status of custom resources.

Each model lists its keys explicitly, so renaming or adding a field of a domain object cannot change the JSON. After a
key has appeared in a release, it is never renamed or removed. See docs/reference/json-output.md.

A model that only copies the attributes of one domain object inherits its `of` method from `DocumentOf`. A model that
computes values, or combines several objects, defines its own.
"""
