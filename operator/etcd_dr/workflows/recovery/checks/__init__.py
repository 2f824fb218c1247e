"""Checks a plan before the user confirms it. Start with `checked_plan`."""
