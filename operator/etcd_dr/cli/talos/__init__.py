"""The options, prompts and output for Talos."""
