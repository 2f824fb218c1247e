"""The inspection, checks and recovery steps that use the Talos machine API."""
