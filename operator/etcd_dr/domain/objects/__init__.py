"""Decoding, selection and restore planning for individual Kubernetes objects stored in etcd.

This package decodes objects without their schemas and never contacts an API server.
"""
