"""Generate findings.md, readiness-reasons.md and etcd-releases.md in docs/reference from the rules.

Run `python -m tools.findings_page`.
"""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterable

from etcd_dr.adapters.manual import Manual
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.findings.evaluation import RULES, finding_codes
from etcd_dr.domain.health.findings.rule import FindingCode
from etcd_dr.domain.health.readiness_facts import ReadinessFacts
from etcd_dr.domain.health.upgrade_facts import UpgradeFacts
from etcd_dr.domain.nodes.bundled_etcd import release_rows
from etcd_dr.domain.readiness.verdict import IGNORED_CODES
from etcd_dr.domain.talos.findings.legacy_codes import LEGACY_CODES
from etcd_dr.domain.talos.observation import TalosObservation

from .reference import MANUAL, REFERENCE, rebase_links

PAGE = REFERENCE / "findings.md"
READINESS_PAGE = REFERENCE / "readiness-reasons.md"
RELEASES_PAGE = REFERENCE / "etcd-releases.md"
_INTRODUCTION = """# Findings

This page lists the codes of all findings reported by `etcd-dr status health`, `etcd-dr doctor` and the operator. Codes are
stable, so you can use them in notifications, metrics and JSON output. Each reported finding includes its evidence and a
hint. `etcd-dr doctor --explain CODE` prints the description of a code and the check that detects it.

To learn how the checks work, see [Health checks](concepts/health-checks.md) and
[Check the cluster](how-to/check-health.md). For the meaning of each severity, see
[exit statuses](how-to/check-health.md#exit-status). If the severity of a finding can vary, the most common severity is
listed first.

<!-- Generated from the rules by `python -m tools.findings_page`. -->
"""

_READINESS = """# Readiness reasons

This page lists the codes of the reasons that `etcd-dr status readiness` and the operator give for a readiness result.
[Recovery readiness](concepts/recovery-readiness.md#reason-codes) explains how the reasons determine the result.

<!-- Generated from the rules by `python -m tools.findings_page`. -->

## Findings shared with health checks

The following [findings](reference/findings.md) of `etcd-dr status health` are also readiness reasons:

{shared}

## Other reasons

Readiness has its own rules for the following codes. If the severity can vary, the most common severity is listed first.

{own}
"""

_RELEASES = """# etcd versions in Kubernetes, Talos, k3s and RKE2

`etcd-dr upgrade check --to 1.34` uses this table to find the target etcd version. See
[Upgrade etcd](../how-to/upgrade-etcd.md).

<!-- Generated from domain/nodes/bundled_etcd.py by `python -m tools.findings_page`. -->
"""


def codes_table(codes: Iterable[FindingCode]) -> str:
    rows = [f"| `{code.name}` | {code.severity} | {code.symptom} | {code.remedy} |" for code in codes]
    table = "\n".join(["| Code | Severity | Meaning | Action |", "| --- | --- | --- | --- |", *rows])
    manual = Manual(MANUAL)

    def link(command: re.Match[str]) -> str:
        target = manual.page(command[1])
        return f"[{target.title}]({target.name}.md)"

    return re.sub(r"`?etcd-dr docs ([\w/-]+)`?", link, table)


def render_page() -> str:
    cluster = finding_codes(ClusterCheck)
    hosts = finding_codes(HostsObservation)
    talos = finding_codes(TalosObservation)
    both = hosts.keys() & talos.keys()
    former = {code.name for code in LEGACY_CODES}
    sections = {
        "Cluster": (
            (
                "Findings about the etcd members and the store. The findings about the store are also reported by "
                "`etcd-dr doctor`."
            ),
            cluster.keys(),
        ),
        "All control planes": ("Findings that `etcd-dr doctor` reports on every platform.", both - cluster.keys()),
        "Nodes over SSH": (
            "Findings about kubeadm static pods and systemd units.",
            hosts.keys() - talos.keys() - cluster.keys(),
        ),
        "Talos nodes": ("Findings from the Talos machine API.", talos.keys() - hosts.keys() - cluster.keys()),
        "Upgrades": (
            (
                "Findings that `etcd-dr upgrade check` reports in addition to the codes above. See "
                "[Upgrade etcd](how-to/upgrade-etcd.md)."
            ),
            finding_codes(UpgradeFacts).keys() - cluster.keys() - hosts.keys() - talos.keys(),
        ),
        "Former codes": (
            (
                "Codes that earlier releases of `etcd-dr doctor` reported on Talos. The cluster findings have "
                "replaced them."
            ),
            former,
        ),
    }
    parts = [_INTRODUCTION]
    for title, (introduction, names) in sections.items():
        table = codes_table(code for name, code in finding_codes().items() if name in names)
        parts.append(f"## {title}\n\n{introduction}\n\n{table}\n")
    return rebase_links("\n".join(parts))


def render_readiness_page() -> str:
    shared: list[str] = []
    own: list[FindingCode] = []
    for rule in RULES[ReadinessFacts]:
        if rule in RULES[ClusterCheck]:
            shared += (f"`{code.name}`" for code in rule.codes if code.name not in IGNORED_CODES)
        else:
            own += rule.codes
    listed = textwrap.fill(", ".join(sorted(shared)), width=120)
    return rebase_links(_READINESS.format(shared=listed, own=codes_table(sorted(own, key=lambda code: code.name))))


def render_releases_page() -> str:
    rows = "\n".join(f"| {release} | {etcd} |" for release, etcd in release_rows())
    return f"{_RELEASES}\n| Release | etcd version |\n| --- | --- |\n{rows}\n"


if __name__ == "__main__":
    PAGE.write_text(render_page(), encoding="utf-8")
    READINESS_PAGE.write_text(render_readiness_page(), encoding="utf-8")
    RELEASES_PAGE.write_text(render_releases_page(), encoding="utf-8")
