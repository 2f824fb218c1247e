"""Models of the public JSON: command output, the status page's API, webhook payloads and custom resource status.

Each model lists its keys explicitly, and its `of` method copies the values from a domain object. Renaming or adding a
field of a domain object therefore cannot change the JSON. Released keys are never renamed or removed. See
docs/reference/json-output.md.
"""
