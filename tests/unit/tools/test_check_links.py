"""The link check that `make check` runs."""

from pathlib import Path

import pytest

from tools.check_links import main

GITHUB = "https://github.com/etcd-dr/etcd-dr/blob/main"


@pytest.fixture
def project(tmp_path: Path) -> Path:
    (tmp_path / "docs").mkdir()
    (tmp_path / "docs" / "restore.md").write_text("# Restore\n\n## Run `restore`\n\n## Notes\n\n## Notes\n")
    return tmp_path


@pytest.mark.parametrize(
    "text",
    [
        "[page](docs/restore.md)",
        "[heading](docs/restore.md#run-restore)",
        "[repeated heading](docs/restore.md#notes-1)",
        "[this page](#title)",
        f"[on GitHub]({GITHUB}/docs/restore.md#notes)",
        "[another site](https://example.com/missing.md)",
        "`[code](missing.md)`",
    ],
)
def test_valid_link_passes(project: Path, text: str) -> None:
    (project / "README.md").write_text(f"# Title\n\n{text}\n")

    assert main(project) == 0


@pytest.mark.parametrize(
    ("text", "link"),
    [
        ("[page]({})", "docs/missing.md"),
        ("[heading]({})", "docs/restore.md#missing"),
        ("[this page]({})", "#missing"),
        ("[on GitHub]({})", f"{GITHUB}/docs/missing.md"),
        ('<img src="{}">', "docs/missing.png"),
    ],
)
def test_broken_link_fails(project: Path, capsys: pytest.CaptureFixture[str], text: str, link: str) -> None:
    (project / "README.md").write_text(f"# Title\n\n{text.format(link)}\n")

    assert main(project) == 1
    assert capsys.readouterr().err == f"README.md: broken link: {link}\n"


def test_chart_that_refers_to_a_missing_page_fails(project: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (project / "charts").mkdir()
    (project / "charts" / "values.yaml").write_text(f"# See docs/restore.md.\nurl: {GITHUB}/docs/missing.md\n")

    assert main(project) == 1
    assert capsys.readouterr().err == "charts/values.yaml: broken link: docs/missing.md\n"
