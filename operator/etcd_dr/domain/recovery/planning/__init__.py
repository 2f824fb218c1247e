"""Proposes the recovery methods, and builds the plan for the chosen one. Start with `planner`."""
