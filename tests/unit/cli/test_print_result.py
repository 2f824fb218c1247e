"""Tests that a command's result is printed in the selected format, and that the other format is never built."""

from __future__ import annotations

import io
import json
from collections.abc import Iterator

import pytest

from etcd_dr.cli.global_options import GlobalOptions
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.output import Document, LongDocument, Page
from etcd_dr.cli.process import Process


def invocation_on(stdout: io.StringIO, output: str) -> Invocation:
    return Invocation(GlobalOptions(output=output), Process({}, io.StringIO(), stdout, io.StringIO()))


def test_text_output_does_not_build_the_document() -> None:
    stdout = io.StringIO()
    invocation = invocation_on(stdout, "table")

    invocation.print_text("plan", "")
    invocation.print_result(lambda: pytest.fail("the document was built"), "done")

    assert stdout.getvalue() == "plan\n\ndone\n"


def test_json_output_contains_only_the_document() -> None:
    stdout = io.StringIO()
    invocation = invocation_on(stdout, "json")

    def page() -> Page:
        yield pytest.fail("the page was rendered")

    invocation.print_text(page())
    invocation.print_result({"done": True}, page())

    assert json.loads(stdout.getvalue()) == {"done": True}


def test_long_document_is_printed_before_all_items_are_read() -> None:
    stdout = io.StringIO()

    def items() -> Iterator[Document]:
        yield from ({"number": number} for number in range(5))
        assert '"number": 0' in stdout.getvalue()

    invocation_on(stdout, "json").print_result(LongDocument({"items": []}, "items", items(), batch_size=2), "")

    assert json.loads(stdout.getvalue()) == {"items": [{"number": number} for number in range(5)]}


def test_long_document_includes_selection_warnings() -> None:
    stdout = io.StringIO()
    invocation = invocation_on(stdout, "json")
    invocation.warn_about_selection("an older snapshot was selected")

    invocation.print_result(LongDocument({"items": []}, "items", []), "")

    assert json.loads(stdout.getvalue()) == {"items": [], "selection_warnings": ["an older snapshot was selected"]}


@pytest.mark.parametrize(("output", "expected"), [("table", "raw\n"), ("json", "{}\n")])
def test_page_that_writes_itself_runs_only_for_text_output(output: str, expected: str) -> None:
    stdout = io.StringIO()
    invocation = invocation_on(stdout, output)

    invocation.print_result({}, lambda: invocation.screen.write("raw\n"))

    assert stdout.getvalue() == expected
