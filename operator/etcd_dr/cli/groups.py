"""The top-level command and the command groups. `command_table` lists their subcommands."""

from __future__ import annotations

import click

from etcd_dr.cli.command import Group


@click.group(
    "",
    cls=Group,
    sections={
        "Everyday commands": ("status", "doctor", "snapshot", "drill"),
        "Recovery commands": ("restore", "recover", "objects", "keys"),
        "Maintenance commands": ("members", "upgrade"),
        "Setup commands": ("operator", "config"),
        "Other commands": ("docs", "demo", "completion", "version"),
    },
    context_settings={"max_content_width": 100},
)
def root() -> None:
    """Back up, monitor and recover etcd clusters.

    etcd-dr reads its configuration from ./etcd-dr.yaml or /etc/etcd-dr/etcd-dr.yaml. The file is optional. On a kubeadm
    or systemd node, etcd is detected automatically. On other machines, specify --ssh-node or --statefulset, or specify
    --endpoints and the TLS certificates.

    Examples:
      # Check the cluster and its backups
      etcd-dr status

      # Save an encrypted snapshot to S3
      etcd-dr snapshot save --store s3://backups/etcd --recipient age1...

      # Recover from an outage, with the least destructive method
      etcd-dr restore --store s3://backups/etcd --identity etcd-dr.key
    """


@click.group("snapshot", cls=Group)
def snapshot() -> None:
    """Take, verify and manage snapshots.

    Snapshots are kept in a store, which is a directory, an S3 or GCS bucket, or an Azure container. Specify the store
    with --store or in the configuration file.

    Examples:
      # Take a snapshot
      etcd-dr snapshot save

      # List the snapshots in a bucket
      etcd-dr snapshot list --store s3://backups/etcd
    """


@click.group("recover", cls=Group)
def recover() -> None:
    """Assess, plan, resume, abort or undo a recovery step by step.

    These commands are for experts and for automation. In an outage, start with `etcd-dr restore`, which runs the same
    steps and offers the least destructive method first.

    Examples:
      # Show the recovery methods and the data that each would lose
      etcd-dr recover assess

      # Continue an interrupted recovery
      etcd-dr recover resume
    """


@click.group("objects", cls=Group)
def objects() -> None:
    """Inspect and restore individual Kubernetes objects.

    Objects are read from etcd's recent history, the change log or a snapshot. They are restored through the API server,
    so the rest of the cluster is not rolled back.

    Examples:
      # List recently deleted objects
      etcd-dr objects list --deleted

      # Restore the deleted namespace shop
      etcd-dr objects restore -n shop --before-deletion
    """


@click.group("keys", cls=Group)
def keys() -> None:
    """Inspect and restore etcd keys by prefix.

    Use these commands for the data of any application, such as APISIX, Patroni or CoreDNS. Keys are read from etcd's
    recent history, the change log or a snapshot. They are restored while the cluster keeps running.

    For Kubernetes objects, use `etcd-dr objects`. To generate an encryption or signing key, use
    `etcd-dr config keygen`.

    Examples:
      # List recently deleted keys
      etcd-dr keys list --prefix /apisix/ --deleted

      # Restore the deleted keys
      etcd-dr keys restore --prefix /apisix/ --before-deletion
    """


@click.group("drill", cls=Group)
def drill() -> None:
    """Test that snapshots can be restored.

    A drill restores a snapshot to a temporary etcd instance. It does not modify the cluster.

    Examples:
      # Test the latest verified snapshot
      etcd-dr drill run --identity etcd-dr.key
    """


@click.group("upgrade", cls=Group)
def upgrade() -> None:
    """Check, test and monitor an etcd upgrade.

    These commands find problems that would break an upgrade, and show the rollback paths. They do not upgrade etcd.

    Examples:
      # Check whether the cluster is ready for etcd 3.6
      etcd-dr upgrade check --to 3.6
    """


@click.group("recover kit", cls=Group)
def kit() -> None:
    """Create and test a break-glass kit.

    A break-glass kit contains the configuration, instructions and program for a recovery. Keep it outside the cluster.

    Examples:
      # Create a kit
      etcd-dr recover kit create ./prod-kit
    """


@click.group("operator request", cls=Group)
def request() -> None:
    """Request a snapshot or a drill from the operator.

    These commands create a custom resource through the Kubernetes API. If the kubectl-etcd_dr plugin is on your PATH,
    you can also run them as `kubectl etcd-dr operator request`.

    Examples:
      # Request a snapshot of the cluster prod
      etcd-dr operator request snapshot --cluster prod -n etcd-dr
    """


@click.group("operator notify", cls=Group)
def notify() -> None:
    """Test the notification receivers.

    The operator can send notifications directly to receivers, for sites without Alertmanager.

    Examples:
      # Send a test message to every receiver
      etcd-dr operator notify test
    """


@click.group("config", cls=Group)
def config() -> None:
    """Check the configuration, and generate keys and service files.

    These commands do not require etcd, a store or credentials.

    Examples:
      # Validate a configuration file
      etcd-dr config check --config etcd-dr.yaml
    """
