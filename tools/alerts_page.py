"""Generate docs/reference/alerts.md: `python -m tools.alerts_page`.

The text comes from the chart's alerting rules and from their comments that start with `# When`.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from .reference import MANUAL, REFERENCE, rebase_links

PAGE = REFERENCE / "alerts.md"
RULES = MANUAL.parent / "charts" / "etcd-dr" / "files" / "alerts.yaml"
_RULE = re.compile(
    r"^ +# When (?P<when>.*\n(?: +#.*\n)*) +- alert: (?P<name>\w+)\n(?P<rule>(?:(?! +# When | +- name: ).*\n)+)",
    re.MULTILINE,
)
_INTRODUCTION = """\
# Alerts

<!-- Generated from the chart's rules by `python -m tools.alerts_page`. -->

To see the runbook for an alert, run `etcd-dr docs` with the alert name, such as `etcd-dr docs EtcdDRQuorumLost`. To
install the alerts, see [Set up alerts and dashboards](../how-to/set-up-alerts.md). To change the thresholds, set the Helm
values under `metrics.prometheusRule`. The PromQL expressions are in the chart's `files/alerts.yaml`.

| Alert | Runbook | Severity | Fires when | Threshold |
| --- | --- | --- | --- | --- |
"""


def render_page() -> str:
    return rebase_links(_INTRODUCTION + "".join(_rows()))


def _rows() -> Iterator[str]:
    for alert in _RULE.finditer(RULES.read_text(encoding="utf-8")):
        when = re.sub(r"\s+# ", " ", alert["when"]).strip()
        severity = re.search(r"severity: (\w+)", alert["rule"])
        runbook = re.search(r"runbook_command: .*/([\w-]+)", alert["rule"])
        thresholds = ", ".join(f"`{name}`" for name in dict.fromkeys(re.findall(r"\$settings\.(\w+)", alert["rule"])))
        if severity is None or runbook is None:
            raise ValueError(f"{alert['name']} has no severity or no runbook")
        link = f"[{runbook[1].replace('-', ' ')}](runbooks/{runbook[1]}.md)"
        yield f"| `{alert['name']}` | {link} | {severity[1]} | {when} | {thresholds} |\n"


if __name__ == "__main__":
    PAGE.write_text(render_page(), encoding="utf-8")
