"""Models that define all public JSON formats of etcd-dr.

These formats are used for command output, the status page's API, webhook payloads and the status of custom resources.

Each model lists its keys explicitly, and its `of` method copies the values from a domain object. Renaming or adding a
field of a domain object therefore cannot change the JSON. After a key has appeared in a release, it is never renamed or
removed. See docs/reference/json-output.md.
"""
