"""Mutation testing of the code that decides what is deleted or restored (`make mutate`).

mutmut's operators create the mutants, and a pytest plugin runs them. See tests/mutation/README.md.
"""
