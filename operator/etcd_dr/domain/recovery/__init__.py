"""Data types and decision logic for recovering an etcd cluster. This package performs no I/O.

The main modules, in the order in which a recovery uses them:

- `assessor` determines the state of each member and of the quorum. `assessment` defines its input and result.
- `shared_history` and `regressions` determine which copies of the data are comparable, and whether any are missing.
- `candidate` describes a proposed recovery method, and `losses` calculates the data that it would lose.
- `planner` recommends a candidate and builds the plan for the one that the user selects.
- `steps` defines the steps of a plan, including how each is checked and undone.
- `journal` records the execution of a plan, and `status` summarizes its progress.
- `past_failures` applies the findings of failed recoveries to the next assessment.
"""

from __future__ import annotations
