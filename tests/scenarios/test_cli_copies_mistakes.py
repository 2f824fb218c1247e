"""Common mistakes in the settings of copies, and commands that would otherwise ignore the copies."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from builders.command_line import CommandResult
from scenarios.copied_cluster import CopiedCluster, running_cluster


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[CopiedCluster]:
    with running_cluster(tmp_path) as running:
        yield running


def run(cluster: CopiedCluster, *arguments, **variables) -> CommandResult:
    file = cluster.directory / "config.yaml"
    file.write_text(json.dumps(cluster.config))
    return cluster.cli(*arguments, environment={"ETCD_DR_CONFIG": str(file), **variables})


def test_store_variable_reports_that_it_disables_the_copies(cluster: CopiedCluster) -> None:
    result = run(cluster, "snapshot", "list", ETCD_DR_STORE="main")

    assert "To use all stores (main, offsite), unset the variable" in result.err


def test_save_to_one_store_reports_the_stores_that_it_skips(cluster: CopiedCluster) -> None:
    result = cluster.snapshot("save", "--store", cluster.directory / "main")

    assert "not copied to offsite" in result.err


def test_store_name_in_the_copies_variable_gets_a_correction_that_works(cluster: CopiedCluster) -> None:
    mistaken = run(cluster, "config", "check", ETCD_DR_CLUSTERS__PROD__COPIES="spare")
    corrected = run(cluster, "config", "check", ETCD_DR_CLUSTERS__PROD__COPIES="{store: spare}")

    assert "use {store: spare}" in mistaken.err
    assert "copy in spare" in corrected.out


def test_variable_refers_to_a_copy_by_the_name_of_its_store(cluster: CopiedCluster) -> None:
    result = run(cluster, "config", "check", ETCD_DR_CLUSTERS__PROD__COPIES__OFFSITE__RETENTION__KEEP_DAILY="31")

    assert "keep 31 daily" in result.out


def test_name_key_in_a_copy_is_corrected_to_store(cluster: CopiedCluster) -> None:
    cluster.settings["copies"] = [{"name": "offsite"}]

    assert "did you mean store?" in run(cluster, "config", "check").err


@pytest.mark.parametrize("command", [("config", "check"), ("snapshot", "list")])
def test_misspelled_store_name_lists_the_configured_stores(cluster: CopiedCluster, command) -> None:
    result = run(cluster, *command, "--store", "ofsite")

    assert "The configured stores are: main, offsite, spare" in result.err


def test_connection_string_in_place_of_a_url_is_not_printed(cluster: CopiedCluster) -> None:
    result = cluster.snapshot("list", "--store", "AccountName=company;AccountKey=c2VjcmV0")

    assert "AZURE_STORAGE_CONNECTION_STRING" in result.err
    assert "c2VjcmV0" not in result.out + result.err


def test_service_account_key_in_place_of_a_path_is_not_printed(cluster: CopiedCluster) -> None:
    bucket = {"bucket": "backups", "credentials_file": '{"private_key": "c2VjcmV0"}'}
    cluster.config["stores"][1] = {"name": "offsite", "gcs": bucket}

    result = run(cluster, "config", "check")

    assert "must be the path of a file" in result.err
    assert "c2VjcmV0" not in result.out + result.err


def test_defragmentation_can_use_a_copy_while_the_main_store_is_down(cluster: CopiedCluster) -> None:
    cluster.save()

    with cluster.unmounted("main"):
        failed = run(cluster, "members", "defragment", "--dry-run")
        with_copy = run(cluster, "members", "defragment", "--dry-run", "--store", "offsite", "-o", "json")

    assert "add --store offsite" in failed.err
    assert len(with_copy.document["plan"]) == 3
