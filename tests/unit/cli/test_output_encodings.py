"""Machine-readable output is valid and lossless, whatever the encoding of the stream."""

from __future__ import annotations

import io
import json
from pathlib import Path

import pytest
import yaml

from etcd_dr.adapters.context import EventLog
from etcd_dr.cli.global_options import GlobalOptions
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.output import LongDocument, OutputFormat, document_text, stream_text
from etcd_dr.cli.process import Process
from etcd_dr.cli.program import run
from fakes.context import FakeClock

TEXT = "Renée 東京 \U0001f600"
every_format = pytest.mark.parametrize("output", [OutputFormat.JSON, OutputFormat.YAML])


@pytest.fixture(params=["ascii", "latin-1", "utf-8"])
def stream(request: pytest.FixtureRequest) -> io.TextIOWrapper:
    return io.TextIOWrapper(io.BytesIO(), encoding=request.param)


def written(stream: io.TextIOWrapper) -> str:
    stream.seek(0)
    return stream.buffer.read().decode("utf-8")


def parse(output: OutputFormat, text: str) -> object:
    return json.loads(text) if output is OutputFormat.JSON else yaml.safe_load(text)


def invocation_on(stream: io.TextIOWrapper, output: OutputFormat) -> Invocation:
    return Invocation(GlobalOptions(output=output.value), Process({}, io.StringIO(), stream, io.StringIO()))


@every_format
@pytest.mark.parametrize("text", ["é", TEXT, f"{TEXT}\nsecond line\n", "2026-01-01 é", "\\é\x85\u2028"])
def test_result_keeps_its_text(stream: io.TextIOWrapper, output: OutputFormat, text: str) -> None:
    invocation_on(stream, output).print_result({text: text}, "")

    assert parse(output, written(stream)) == {text: text}


@every_format
def test_long_result_keeps_its_text(stream: io.TextIOWrapper, output: OutputFormat) -> None:
    items = [{"text": "plain"}, {"text": "é"}, {"text": TEXT}]
    document = LongDocument({"items": [], "name": TEXT}, "items", items, batch_size=1)

    invocation_on(stream, output).print_result(document, "")

    assert parse(output, written(stream)) == {"items": items, "name": TEXT}


@every_format
def test_streamed_document_keeps_its_text_in_ascii(output: OutputFormat) -> None:
    text = stream_text(output, {"name": TEXT}, ascii_only=True)

    assert text.isascii()
    assert parse(output, text) == {"name": TEXT}


def test_error_keeps_its_text(stream: io.TextIOWrapper, tmp_path: Path) -> None:
    missing = str(tmp_path / TEXT)

    run(["config", "check", "--config", missing, "-o", "json"], Process({}, io.StringIO(), io.StringIO(), stream))

    assert json.loads(written(stream))["error"]["subject"] == missing


def test_log_keeps_its_text(stream: io.TextIOWrapper) -> None:
    EventLog(stream, level="info", format="json", clock=FakeClock()).emit("a.b", name=TEXT)

    assert json.loads(written(stream))["name"] == TEXT


@every_format
def test_argument_that_an_ascii_locale_could_not_decode_is_read_as_utf8(output: OutputFormat) -> None:
    argument = TEXT.encode().decode("ascii", "surrogateescape")

    assert parse(output, document_text(output, {"file": argument}, ascii_only=True)) == {"file": TEXT}


@every_format
def test_file_name_that_is_not_utf8_is_escaped(stream: io.TextIOWrapper, output: OutputFormat) -> None:
    invocation_on(stream, output).print_result({"file": "é\udcff"}, "")

    assert parse(output, written(stream)) == {"file": "é\udcff"}


@every_format
def test_utf8_output_stays_readable(output: OutputFormat) -> None:
    assert TEXT in document_text(output, {"name": TEXT}, ascii_only=False)
