"""The rules that produce findings for `status health`, `doctor`, `status readiness`, `upgrade check` and the operator.

Each rule module covers one topic, such as certificates or disks. A platform's own rules are in
domain/<platform>/findings. A rule is a pure function that yields a `RuleMatch` for each problem. Declare it with a
decorator from rule.py, and pass one `FindingCode` for each code that it can report:

    @rule.member(FindingCode("member.example", "warning", "The symptom.", "The remedy."))
    def example(check: ClusterCheck, endpoint: EndpointObservation, status: MemberStatus) -> Iterator[RuleMatch]:
        if status.errors:
            yield RuleMatch("the member reports errors", "Check the member's log.")

The decorator replaces the function with a `Rule`. It determines the function's arguments and the rule's subject, which
is the type of input that the rule applies to. evaluation.py collects the rules of all platforms in a
`RuleRegistry` at import time. Rules run in module order, and then in definition order. `status readiness` and
`upgrade check` select their rules explicitly instead, in `readiness.ORDERED_RULES` and `upgrades.ORDERED_RULES`.

To add a rule:

1. Define it at the top level of the module for its topic.
2. Make sure that evaluation.py or the platform's `register_rules` adds the module under the rule's subject. If the rule
   affects readiness or upgrades, add it to the corresponding `ORDERED_RULES`.
3. Add a test case in tests/unit/domain/health/findings, or in tests/unit/domain/upgrades for an upgrade rule.
4. Run `make pages` to regenerate the reference pages. `doctor --explain` picks up the new
   codes automatically.

To recognize another message in the etcd log, add it to the table in domain/health/log_causes.py instead. Never rename a
code, because notifications, dashboards and scripts depend on it.
"""
