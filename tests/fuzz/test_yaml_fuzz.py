"""Seeded fuzzing of the YAML reader: any text gives a bounded value or a documented error."""

from __future__ import annotations

import random
from contextlib import suppress

import pytest
import yaml

from etcd_dr.config.load import parse_config
from etcd_dr.config.yaml_reader import read_yaml
from etcd_dr.domain import yaml_loader
from etcd_dr.domain.yaml_loader import YamlLimitExceeded, load_yaml
from etcd_dr.errors import ConfigError

CONFIG = """\
clusters:
  - &prod
    name: prod
    store: main
    etcd: {endpoints: ['http://127.0.0.1:2379']}
    labels: &labels {owner: "ops"}
    retention: {keep_last: 12}
  - {<<: *prod, name: test, labels: *labels}
stores:
  - name: main
    s3: {bucket: backups, endpoint: 'http://127.0.0.1:9000'}
encryption: {enabled: false}
"""
TAGS = ["int", "float", "bool", "timestamp", "binary", "set", "omap", "pairs", "map", "seq", "str", "merge", "value"]
FRAGMENTS = [
    *"[]{}:,-?|>#'\"=\t\n\r \0\x85\u201c\ufeff\U0001f600",
    *(f" !!{tag} " for tag in TAGS),
    *["*prod", "*labels", "&a ", "*a", "<<: ", "\n---\n", "[::1]", "0x_", "010", "1:30", "2026-13-45", ".nan"],
    *['"\\UFFFFFFFF"', '"\\ud800"', "9" * 400, "[" * 150],
]


def mutate(rng: random.Random) -> str:
    text = CONFIG
    for _ in range(rng.randint(1, 3)):
        position = rng.randrange(len(text))
        if rng.random() < 0.7:  # A change at the start of a value is more likely to get past the parser.
            position = text.find(": ", position) + 2
        text = text[:position] + rng.choice(FRAGMENTS) + text[position + rng.choice([0, 0, 2, 4]) :]
    return text


def anchored_mappings(rng: random.Random) -> str:
    """Return mappings that contain, merge and override earlier mappings at random."""
    lines = ["m0: &m0 {a: text}"]
    for number in range(1, rng.randint(2, 7)):
        aliases = ", ".join(f"*m{rng.randrange(number)}" for _ in range(rng.randint(1, 4)))
        nesting = rng.randrange(3)
        mapping = f"&m{number} {{{rng.choice(['<<', 'b'])}: [{aliases}], a: &s{number} {number}}}"
        lines.append(f"m{number}: {'[' * nesting}{mapping}{']' * nesting}")
    return "\n".join(lines)


def expanded_depths(node: yaml.Node, depth: int = 1) -> list[int]:
    """Return the depth of every node, following each alias."""
    depths = [depth]
    if isinstance(node, yaml.CollectionNode):
        for entry in node.value:
            for child in entry if isinstance(node, yaml.MappingNode) else [entry]:
                depths += expanded_depths(child, depth + 1)
    return depths


def test_unchanged_configuration_is_valid() -> None:
    assert len(parse_config(CONFIG, {}, subject="fuzz").clusters) == 2


@pytest.mark.parametrize("seed", range(4))
def test_damaged_text_raises_only_documented_errors(seed: int) -> None:
    rng = random.Random(seed)
    for _ in range(150):
        text = mutate(rng)
        with suppress(yaml.YAMLError):
            repr(load_yaml(text.encode()))
        with suppress(ConfigError):
            parse_config(text, {}, subject="fuzz")


@pytest.mark.parametrize("limit", ["MAX_DEPTH", "MAX_NODES"])
def test_limits_apply_exactly_to_the_expanded_document(limit: str, monkeypatch: pytest.MonkeyPatch) -> None:
    rng = random.Random(limit)
    for _ in range(60):
        text = anchored_mappings(rng)
        depths = expanded_depths(yaml.compose(text))
        needed = max(depths) if limit == "MAX_DEPTH" else len(depths)

        monkeypatch.setattr(yaml_loader, limit, needed)
        assert read_yaml(text) == yaml.safe_load(text)

        monkeypatch.setattr(yaml_loader, limit, needed - 1)
        with pytest.raises(YamlLimitExceeded):
            load_yaml(text)
