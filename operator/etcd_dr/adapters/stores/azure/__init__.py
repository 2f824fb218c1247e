"""The object store adapter for Azure Blob Storage.

Only this package imports the Azure SDK, and it translates all SDK errors to etcd-dr errors.
"""
