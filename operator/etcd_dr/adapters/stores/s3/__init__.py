"""The object store adapter for S3 and S3-compatible services.

Only this package imports boto3, and it translates all boto3 errors to etcd-dr errors.
"""
