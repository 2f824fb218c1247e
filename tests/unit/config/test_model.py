"""The model of the configuration: its page in docs/reference, its defaults, and what it costs to load."""

from __future__ import annotations

import subprocess
import sys

from etcd_dr.config.cluster import SnapshotSection
from etcd_dr.config.fields import Section
from etcd_dr.config.load import parse_config
from etcd_dr.config.model import Config
from etcd_dr.config.target import Target
from tools.configuration_page import EXAMPLE, PAGE, render_page

BUILT_ON_IMPORT = """
from etcd_dr.config.fields import Section
import etcd_dr.config.model
found = Section.__subclasses__()
for kind in found: found += kind.__subclasses__()
ours = [kind for kind in found if kind.__module__.startswith('etcd_dr')]
print(len(ours) > 20, [kind.__name__ for kind in ours if kind.__pydantic_complete__])
"""


def sections(kind: type[Section] = Section) -> list[type[Section]]:
    return [each for child in kind.__subclasses__() for each in (child, *sections(child))]


def test_page_is_current_explains_what_is_required_and_has_an_example_that_works() -> None:
    """After a change of the model: make pages."""
    made = render_page()

    lines = [line for line in made.splitlines() if line.startswith("| `")]
    assert len(lines) > 80
    assert not [line for line in lines if "**required**" in line and line.rstrip().endswith("|  |")]
    assert parse_config(EXAMPLE, {}, subject="the example").clusters[0].name == "prod"
    if PAGE.parent.is_dir():  # the documentation is not part of every copy
        assert PAGE.read_text(encoding="utf-8") == made


def test_no_configuration_schema_is_built_on_import() -> None:
    """pydantic takes milliseconds for each, and a command uses few of them."""
    assert subprocess.check_output([sys.executable, "-c", BUILT_ON_IMPORT], text=True) == "True []\n"


def test_defaults_that_are_sections_are_valid() -> None:
    """They are not checked when they are made, so this does it."""
    assert Config in sections()
    for kind in sections():
        for field in kind.model_fields.values():
            if isinstance(field.default, Section):
                assert field.default == type(field.default)()


def test_unspecified_sections_of_a_target_have_their_defaults() -> None:
    target = Target(name="prod").replace(scratch=False)

    assert target.snapshot == SnapshotSection()
    assert target.snapshot is target.snapshot
    assert target == Target(name="prod", scratch=False)
