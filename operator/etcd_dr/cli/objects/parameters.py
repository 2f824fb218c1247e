"""The options that the `objects` commands share."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import click

from etcd_dr.cli.parameters import (
    PATH,
    PATH_TEXT,
    POSITIVE,
    Option,
    collect_options,
    kube_context_option,
    read_at_option,
    revision_option,
    trust_unsigned_option,
)
from etcd_dr.hints import format_flags

object_revision_option = revision_option(
    "Read the objects at this etcd revision. `etcd-dr objects history` lists the revisions.", POSITIVE
)


@dataclass(frozen=True, kw_only=True)
class ObjectSelectionOptions:
    """Options that select Kubernetes objects by name, namespace, kind or label."""

    names: Sequence[str] = ()
    namespace: Sequence[str] = ()
    everywhere: bool = False
    kind: Sequence[str] = ()
    selector: Sequence[str] = ()


selection_options = collect_options(
    "wanted",
    ObjectSelectionOptions,
    click.argument("names", metavar="[KIND/NAME]...", nargs=-1, help="Objects to select, such as deployment/web."),
    click.option(
        "--namespace", "-n", metavar="NAME", multiple=True, help="Select objects in this namespace. Can be repeated."
    ),
    click.option(
        "--all-namespaces",
        "-A",
        "everywhere",
        is_flag=True,
        help="Select objects in all namespaces. Overrides --namespace.",
    ),
    click.option(
        "--kind",
        metavar="KIND",
        multiple=True,
        help="Select objects of these comma-separated kinds, such as deployments,cm. Can be repeated.",
    ),
    click.option(
        "--selector", "-l", metavar="KEY=VALUE", multiple=True, help="Select objects with this label. Can be repeated."
    ),
)


@dataclass(frozen=True, kw_only=True)
class ObjectSourceOptions:
    """Options that select the snapshot or point in time from which to read objects."""

    from_: str | None = None
    at: str | None = None
    trust_unsigned: Sequence[str] = ()

    def format_args(self) -> str:
        return format_flags({"--from": self.from_, "--at": self.at, "--trust-unsigned": self.trust_unsigned})


source_options = collect_options(
    "origin",
    ObjectSourceOptions,
    click.option(
        "--from",
        "from_",
        type=PATH_TEXT,
        metavar="SNAPSHOT",
        help="Read the objects from this source: a snapshot ID, `latest`, a database file or an etcd data "
        "directory. Use `now` to take a new snapshot.",
    ),
    read_at_option,
    trust_unsigned_option,
)


@dataclass(frozen=True, kw_only=True)
class KubernetesStorageOptions:
    """Options that describe how Kubernetes stores its objects in etcd."""

    encryption_config: Path | None = None
    etcd_prefix: str | None = None

    def format_args(self) -> str:
        return format_flags({"--encryption-config": self.encryption_config, "--etcd-prefix": self.etcd_prefix})


storage_options = collect_options(
    "storage",
    KubernetesStorageOptions,
    click.option(
        "--encryption-config",
        type=PATH,
        metavar="FILE",
        help="EncryptionConfiguration of the API server, if it encrypts data at rest. On Talos, specify "
        "secrets.yaml or the machine configuration of a control-plane node.",
    ),
    click.option(
        "--etcd-prefix",
        metavar="PREFIX",
        help="Value of kube-apiserver's --etcd-prefix, if several Kubernetes clusters share this etcd.",
    ),
)


@dataclass(frozen=True, kw_only=True)
class ApiCredentialOptions:
    """Options that specify the credentials for the Kubernetes API server."""

    kubeconfig: str | None = None
    kube_context: str | None = None
    acts_as: str | None = None
    acts_as_group: Sequence[str] = ()

    def format_args(self) -> str:
        return format_flags(
            {
                "--kubeconfig": self.kubeconfig,
                "--kube-context": self.kube_context,
                "--as": self.acts_as,
                "--as-group": self.acts_as_group,
            }
        )


credential_options = collect_options(
    "rights",
    ApiCredentialOptions,
    click.option(
        "--kubeconfig",
        cls=Option,
        type=PATH_TEXT,
        metavar="FILE",
        env="KUBECONFIG",
        help="kubeconfig file for connecting to the API server. The kubeconfig user's permissions apply.",
    ),
    kube_context_option,
    click.option("--as", "acts_as", metavar="USER", help="User to impersonate, as in kubectl."),
    click.option(
        "--as-group", "acts_as_group", metavar="GROUP", multiple=True, help="Group to impersonate. Can be repeated."
    ),
)


@dataclass(frozen=True, kw_only=True)
class ObjectsListOptions:
    wanted: ObjectSelectionOptions
    deleted: bool
    since: str | None
    origin: ObjectSourceOptions
    storage: KubernetesStorageOptions
