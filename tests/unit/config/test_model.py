"""Tests the configuration model: its reference page, its defaults and its import cost."""

from __future__ import annotations

import subprocess
import sys

from etcd_dr.config.cluster import SnapshotSection
from etcd_dr.config.fields import Section
from etcd_dr.config.load import parse_config
from etcd_dr.config.model import Config
from etcd_dr.config.target import Target
from tools.configuration_page import EXAMPLE, PAGE, render_page

LIST_BUILT_SCHEMAS_SCRIPT = """
from etcd_dr.config.fields import Section
import etcd_dr.config.model
classes = Section.__subclasses__()
for cls in classes:
    classes += cls.__subclasses__()
sections = [cls for cls in classes if cls.__module__.startswith('etcd_dr')]
assert len(sections) > 20
print([cls.__name__ for cls in sections if cls.__pydantic_complete__])
"""


def section_classes(section_class: type[Section] = Section) -> list[type[Section]]:
    return [descendant for child in section_class.__subclasses__() for descendant in (child, *section_classes(child))]


def test_reference_page_is_up_to_date_and_has_a_valid_example() -> None:
    """Run `make pages` after you change the model."""
    page = render_page()

    lines = [line for line in page.splitlines() if line.startswith("| `")]
    assert len(lines) > 80
    assert not [line for line in lines if "**required**" in line and line.rstrip().endswith("|  |")]
    assert parse_config(EXAMPLE, {}, subject="the example").clusters[0].name == "prod"
    if PAGE.parent.is_dir():  # Some copies of the source tree omit the documentation.
        assert PAGE.read_text(encoding="utf-8") == page


def test_no_configuration_schema_is_built_on_import() -> None:
    """Each schema takes pydantic milliseconds to build, and a command uses only a few."""
    assert subprocess.check_output([sys.executable, "-c", LIST_BUILT_SCHEMAS_SCRIPT], text=True) == "[]\n"


def test_default_sections_are_valid() -> None:
    """The defaults are constructed without validation."""
    assert Config in section_classes()
    for section_class in section_classes():
        for field in section_class.model_fields.values():
            if isinstance(field.default, Section):
                assert field.default == type(field.default)()


def test_unspecified_sections_of_a_target_have_their_defaults() -> None:
    target = Target(name="prod").replace(scratch=False)

    assert target.snapshot == SnapshotSection()
    assert target.snapshot is target.snapshot
    assert target == Target(name="prod", scratch=False)
