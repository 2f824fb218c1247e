"""The values and rules of a recovery.

The subpackages follow its phases: `inspection`, `planning` with `data_loss`, `checks`, `execution` and `reporting`. The
modules at this level define the values that one phase passes to the next: the options, the assessment, the candidates,
and the plan with its steps.
"""
