"""The differences in secrets and firewalls that stop a recovery on Talos."""

from __future__ import annotations

from dataclasses import fields, replace

import pytest

from builders.talos_secrets import TalosSecrets, encode
from etcd_dr.domain.nodes.expectations import ControlPlaneFacts
from etcd_dr.domain.talos.config_comparison import BLOCKING_CODES, ExpectedSecrets, check_firewalls, compare_secrets
from etcd_dr.domain.talos.secrets import fingerprint_machine_config

ORIGINAL = TalosSecrets()
NEW = TalosSecrets()
STORED = ExpectedSecrets(nodes=(fingerprint_machine_config("old", ORIGINAL.config()),), config=ORIGINAL.config())
BLOCK = {"kind": "NetworkDefaultActionConfig", "ingress": "block"}


def blocking(expected, **configs):
    return [found.summary for found in compare_secrets(configs, expected) if found.code in BLOCKING_CODES]


def test_both_formats_of_the_same_secrets_are_equal():
    assert list(compare_secrets({"cp1": ORIGINAL.config(), "cp2": ORIGINAL.config_1_14()}, STORED)) == []


@pytest.mark.parametrize("write", [TalosSecrets.config, TalosSecrets.config_1_14])
@pytest.mark.parametrize("secret", [field.name for field in fields(TalosSecrets)])
def test_any_changed_secret_on_any_node_blocks(secret, write):
    changed = write(replace(ORIGINAL, **{secret: getattr(NEW, secret)}))

    assert blocking(STORED, cp1=changed)
    assert any("cp2" in summary for summary in blocking(STORED, cp1=ORIGINAL.config(), cp2=changed))


def test_ca_in_the_data_takes_precedence_over_an_older_stored_configuration():
    rotated = replace(STORED, facts=ControlPlaneFacts(cluster_cas=(NEW.kubernetes_ca.key.fingerprint,)))

    assert blocking(rotated, cp1=ORIGINAL.config())
    assert not blocking(rotated, cp1=replace(ORIGINAL, kubernetes_ca=NEW.kubernetes_ca).config())


def test_old_ca_is_still_accepted_during_a_rotation():
    accepted = [{"crt": encode(ORIGINAL.kubernetes_ca.certificate)}]

    assert not blocking(STORED, cp1=replace(ORIGINAL, kubernetes_ca=NEW.kubernetes_ca).config(acceptedCAs=accepted))


def rule(subnet, ports="2379-2380", protocol="tcp", excluded=None):
    selector = {"ports": [ports], "protocol": protocol}
    return {"kind": "NetworkRuleConfig", "portSelector": selector, "ingress": [{"subnet": subnet, "except": excluded}]}


@pytest.mark.parametrize(
    ("documents", "is_blocked"),
    [
        ([], False),
        ([BLOCK], True),
        ([BLOCK, {"kind": "KubeSpanConfig", "enabled": True}], False),
        ([BLOCK, rule("10.1.0.2/32")], False),
        ([BLOCK, rule("10.0.0.2/32")], True),
        ([BLOCK, rule("::/0")], True),
        ([BLOCK, rule("10.0.0.0/8", excluded="10.1.0.0/16")], True),
        ([BLOCK, rule("10.0.0.0/8", protocol="udp")], True),
        ([BLOCK, rule("10.0.0.0/8", ports=2379)], True),
        ([BLOCK, rule("10.0.0.0/8", ports=2380)], True),
        ([BLOCK, rule("10.0.0.2/32"), rule("10.1.0.2/32")], False),
        ([rule("10.0.0.2/32"), rule("10.1.0.2/32")], True),
        ([rule("10.0.0.2/32", ports=10250)], False),
    ],
)
def test_firewall_must_admit_each_peer_to_both_ports(documents, is_blocked):
    configs = {"cp1": ORIGINAL.config(*documents), "cp2": ORIGINAL.config()}

    differences = check_firewalls(configs, {"cp1": ["10.0.0.1"], "cp2": ["10.1.0.2"]})

    assert ["cp1 blocks 10.1.0.2" in found.summary for found in differences] == [True] * is_blocked
