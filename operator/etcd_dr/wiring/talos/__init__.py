"""Builds the adapters and workflows for Talos."""
