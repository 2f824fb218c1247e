"""The error tree: what programs and people may rely on."""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterator

from etcd_dr import errors
from etcd_dr.cli.output import READER_GONE_STATUS
from etcd_dr.errors import STATUSES, EtcdDrError


def tree(kind: type[EtcdDrError] = EtcdDrError) -> Iterator[type[EtcdDrError]]:
    for child in kind.__subclasses__():
        yield child
        yield from tree(child)


CLASSES = list(tree())


def test_every_error_of_the_module_is_in_the_tree() -> None:
    """One tree: nothing that is raised escapes the door that catches EtcdDrError."""
    classes = {value for _, value in inspect.getmembers(errors, inspect.isclass) if value.__module__ == errors.__name__}

    assert classes - {errors.Failure} == {EtcdDrError, *CLASSES}


def test_codes_are_stable_slugs_and_unique() -> None:
    """Alerts and scripts match on them."""
    codes = [kind.code for kind in CLASSES]

    assert len(set(codes)) == len(codes)
    assert all(re.fullmatch(r"[a-z0-9]+([._][a-z0-9]+)*", code) for code in codes)
    assert all(kind.__doc__ for kind in CLASSES), "docs/reference/exit-statuses.md says when each is meant"


def test_error_reads_as_a_sentence_about_its_subject() -> None:
    assert str(EtcdDrError("cannot be read", subject="/etc/x")) == "/etc/x: cannot be read"
    assert str(EtcdDrError("cannot be read")) == "cannot be read"


def test_context_is_a_copy() -> None:
    """What is changed after the raise does not change the evidence."""
    evidence: dict[str, str | int | float | bool | None] = {"bytes": 1}
    error = EtcdDrError("x", context=evidence)

    evidence["bytes"] = 2

    assert error.context == {"bytes": 1}


def test_every_status_is_explained() -> None:
    """Those of the classes, and those that no class has."""
    assert set(STATUSES) == {kind.exit_status for kind in (EtcdDrError, *CLASSES)} | {0, READER_GONE_STATUS}
