"""The functions that execute and undo the shared steps. `handlers` maps each step type to its functions."""
