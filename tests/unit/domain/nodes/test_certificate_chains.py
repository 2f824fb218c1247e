"""The rules about certificate chains accept what Go's TLS library accepts."""

from __future__ import annotations

import pytest

from etcd_dr.domain.health.findings.evaluation import evaluate
from fakes.certificate_chains import issue
from fakes.host_observations import certificate, node, observe_hosts

ROOT = issue("root", by="root", is_authority=True)
ISSUING = issue("issuing", by="root", is_authority=True)
LEAF = issue("etcd", by="issuing")
OTHER = issue("other", by="other", is_authority=True)


def node_with(number, chain, trusted):
    authorities = [certificate(number, "peer-trusted-ca-file", chain=(anchor,)) for anchor in trusted]
    return node(number, certificates=(certificate(number, "peer-cert-file", chain=tuple(chain)), *authorities))


def codes_for(*nodes):
    return {finding.code for finding in evaluate(observe_hosts(*nodes)) if finding.code.startswith("cert.")}


@pytest.mark.parametrize(
    ("chain", "trusted"),
    [
        pytest.param([LEAF], [ISSUING], id="only the intermediate is trusted"),
        pytest.param([LEAF, ISSUING], [ISSUING], id="the file includes the trusted intermediate"),
        pytest.param([LEAF, ISSUING, ROOT], [ISSUING], id="the chain goes beyond the trusted CA"),
        pytest.param([LEAF, ROOT, ISSUING, OTHER], [ROOT], id="unordered chain"),
        pytest.param([LEAF], [OTHER, ROOT, ISSUING], id="bundle"),
        pytest.param([LEAF], [LEAF], id="pinned certificate"),
    ],
)
def test_accepts_a_working_chain(chain, trusted):
    assert codes_for(node_with(1, chain, trusted)) == set()


@pytest.mark.parametrize(
    ("chain", "trusted"),
    [
        pytest.param([LEAF], [ROOT], id="missing intermediate"),
        pytest.param([LEAF, OTHER], [OTHER], id="appended CA that is not the issuer"),
        pytest.param([LEAF], [issue("issuing#new", by="root", is_authority=True)], id="same name with another key"),
        pytest.param([LEAF, issue("issuing", by="root")], [ROOT], id="issuer is not a CA"),
        pytest.param(
            [LEAF, issue("issuing", by="root", is_authority=True, until_year=2020)], [ROOT], id="expired intermediate"
        ),
    ],
)
def test_rejects_a_broken_chain(chain, trusted):
    assert codes_for(node_with(1, chain, trusted)) == {"cert.foreign"}


@pytest.mark.parametrize(
    ("name", "codes"), [("root", {"cert.expired"}), ("root#new", {"cert.expired", "cert.foreign"})]
)
def test_certificate_that_expired_before_its_ca_was_reissued_is_foreign_only_if_the_key_changed(name, codes):
    leaf = issue("etcd", by="issuing", until_year=2020)
    expired = certificate(1, "peer-cert-file", chain=(leaf, ISSUING), not_after=leaf.not_valid_after_utc)
    reissued = certificate(1, "peer-trusted-ca-file", chain=(issue(name, by=name, is_authority=True, from_year=2021),))

    assert codes_for(node(1, certificates=(expired, reissued))) == codes


def test_nodes_may_trust_different_links_of_one_chain():
    assert codes_for(node_with(1, [LEAF, ISSUING], [ROOT]), node_with(2, [LEAF, ISSUING], [ISSUING])) == set()


def test_a_common_ca_is_not_enough_if_it_has_not_issued_every_certificate():
    rotated = node_with(2, [issue("etcd", by="other")], [ISSUING, OTHER])

    assert codes_for(node_with(1, [LEAF], [ISSUING]), rotated) == {"cert.authorities_differ"}
