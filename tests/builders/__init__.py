"""Builders that connect the product to the fakes. tests/README.md explains which one to use."""
