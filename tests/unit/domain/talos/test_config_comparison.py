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


def test_all_formats_of_the_same_secrets_are_equal():
    configs = {"cp1": ORIGINAL.config(), "cp2": ORIGINAL.config_1_14(), "cp3": ORIGINAL.config_1_15()}

    assert list(compare_secrets(configs, STORED)) == []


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


@pytest.mark.parametrize("secret", [field.name for field in fields(TalosSecrets)])
def test_any_secret_that_differs_between_nodes_blocks_with_the_documents_of_1_15(secret):
    changed = replace(ORIGINAL, **{secret: getattr(NEW, secret)}).config_1_15()

    assert any("cp2" in summary for summary in blocking(STORED, cp1=ORIGINAL.config_1_15(), cp2=changed))


def test_etcd_ca_is_listed_among_the_secrets_of_another_cluster():
    assert any("cluster.etcd.ca" in summary for summary in blocking(STORED, cp1=NEW.config_1_15()))


ROTATED = replace(ORIGINAL, etcd_ca=NEW.etcd_ca)
ROTATION = {
    "before": ORIGINAL.config_1_15(),
    "new CA accepted": ORIGINAL.config_1_15(NEW.etcd_ca),
    "new CA issues": ROTATED.config_1_15(ORIGINAL.etcd_ca),
    "after": ROTATED.config_1_15(),
}


@pytest.mark.parametrize(
    ("first", "second", "codes"),
    [
        ("before", "new CA accepted", []),
        ("new CA accepted", "new CA issues", []),
        ("new CA issues", "after", ["talos.etcd_ca_rotated"]),
        ("after", "after", ["talos.etcd_ca_rotated"]),
        ("before", "new CA issues", ["authority.nodes_differ"]),
        ("new CA accepted", "after", ["authority.nodes_differ"]),
        ("after", "before", ["authority.nodes_differ"]),
    ],
)
def test_rotation_of_the_etcd_ca_blocks_only_if_the_members_reject_each_other(first, second, codes):
    differences = compare_secrets({"cp1": ROTATION[first], "cp2": ROTATION[second]}, STORED)

    assert [difference.code for difference in differences] == codes
    assert "talos.etcd_ca_rotated" not in BLOCKING_CODES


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
