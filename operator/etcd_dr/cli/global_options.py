"""The options that every command accepts, before or after its name."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from etcd_dr.cli.parameters import PATH_TEXT, Option, UserPath

if TYPE_CHECKING:
    from etcd_dr.ports.context import Level

_CONFIGURATION = "Configuration options"
_ETCD = "etcd connection options"
_SSH = "SSH options"
_TALOS = "Talos options"
_PODS = "StatefulSet options"
_KEYS = "Encryption and signing options"
_OUTPUT = "Output options"
_FILE = UserPath(readable=False, path_type=Path, may_be_unused=True)
_FILE_TEXT = UserPath(readable=False, may_be_unused=True)


@dataclass(kw_only=True)
class GlobalOptions:
    """The values of `GLOBAL_PARAMETERS`. Each field is named after the first flag of its option."""

    config: Path | None = None
    cluster: str | None = None
    store: str | None = None
    endpoints: str | None = None
    discovery_srv: str | None = None
    discovery_srv_name: str | None = None
    insecure_discovery: str | None = None
    cacert: str | None = None
    cert: str | None = None
    key: str | None = None
    insecure_skip_tls_verify: bool = False
    dial_timeout: str | None = None
    command_timeout: str | None = None
    user: str | None = None
    password_file: str | None = None
    ssh_node: list[str] = field(default_factory=list)
    ssh_user: str | None = None
    ssh_option: list[str] = field(default_factory=list)
    talosconfig: str | None = None
    talos_context: str | None = None
    talos_nodes: str | None = None
    machine_config: list[Path] = field(default_factory=list)
    statefulset: str | None = None
    pods_kubeconfig: str | None = None
    pods_context: str | None = None
    recipient: list[str] = field(default_factory=list)
    recipients_file: list[Path] = field(default_factory=list)
    identity: list[Path] = field(default_factory=list)
    no_encryption: bool = False
    signer: list[str] = field(default_factory=list)
    signing_key: Path | None = None
    output: str | None = None
    log_level: Level | None = None
    quiet: bool = False

    def specified(self) -> dict[str, Any]:
        """Return the options that the user specified on the command line, keyed by attribute name.

        The other options are omitted, so that the configuration and the environment can supply their values.
        """
        return {name: value for name, value in vars(self).items() if value not in (None, False, [])}

    def add(self, name: str, value: object) -> None:
        """Add the value that an option has before, between or after the words of the command name.

        Lists are concatenated. For any other option, the later value takes precedence.
        """
        current = getattr(self, name)
        if not isinstance(value, tuple):
            setattr(self, name, value)
        elif isinstance(current, list):
            current.extend(value)
        else:
            setattr(self, name, ",".join(value))


def _global_option(*flags: str, **attrs: Any) -> Option:
    name = flags[0].removeprefix("--").replace("-", "_")

    def store(context: click.Context, _option: click.Parameter, value: object) -> None:
        if value not in (None, False, ()) and not context.resilient_parsing:
            context.obj.options.add(name, value)

    # The prefix prevents a conflict with a command's own parameter, such as the KEY of `keys get`.
    return Option([*flags, f"global_{name}"], expose_value=False, callback=store, **attrs)


GLOBAL_PARAMETERS: list[click.Parameter] = [
    _global_option(
        "--config",
        type=_FILE,
        metavar="FILE",
        section=_CONFIGURATION,
        env="ETCD_DR_CONFIG",
        help="Configuration file or Helm values file.",
    ),
    _global_option(
        "--cluster",
        metavar="NAME",
        section=_CONFIGURATION,
        env="ETCD_DR_CLUSTER",
        help="Cluster to use if the configuration or the store contains several clusters.",
    ),
    _global_option(
        "--store",
        type=PATH_TEXT,
        metavar="URL",
        section=_CONFIGURATION,
        env="ETCD_DR_STORE",
        help="Snapshot store: /DIRECTORY, s3://BUCKET/PREFIX, az://CONTAINER/PREFIX, gs://BUCKET/PREFIX, or the name "
        "of a configured store. If the cluster has copies, selects this store alone.",
    ),
    _global_option(
        "--endpoints",
        metavar="URLS",
        multiple=True,
        section=_ETCD,
        env="ETCDCTL_ENDPOINTS",
        help="Comma-separated client URLs of the members. Can be repeated.",
    ),
    _global_option(
        "--discovery-srv",
        metavar="DOMAIN",
        section=_ETCD,
        env="ETCDCTL_DISCOVERY_SRV",
        help="Discover the members from the DNS SRV records of this domain.",
    ),
    _global_option(
        "--discovery-srv-name",
        metavar="NAME",
        section=_ETCD,
        env="ETCDCTL_DISCOVERY_SRV_NAME",
        help="Service name to query in DNS discovery.",
    ),
    _global_option(
        "--insecure-discovery",
        metavar="BOOL",
        section=_ETCD,
        env="ETCDCTL_INSECURE_DISCOVERY",
        show_default="true",
        help="Accept SRV records for members without TLS. To disable, use `--insecure-discovery=false`.",
    ),
    _global_option(
        "--cacert",
        type=_FILE_TEXT,
        metavar="FILE",
        section=_ETCD,
        env="ETCDCTL_CACERT",
        help="CA bundle for verifying the members' certificates.",
    ),
    _global_option(
        "--cert", type=_FILE_TEXT, metavar="FILE", section=_ETCD, env="ETCDCTL_CERT", help="TLS client certificate."
    ),
    _global_option(
        "--key",
        type=_FILE_TEXT,
        metavar="FILE",
        section=_ETCD,
        env="ETCDCTL_KEY",
        help="Private key of the TLS client certificate.",
    ),
    _global_option(
        "--insecure-skip-tls-verify",
        is_flag=True,
        section=_ETCD,
        env="ETCDCTL_INSECURE_SKIP_TLS_VERIFY",
        help="Do not verify the members' certificates.",
    ),
    _global_option(
        "--dial-timeout",
        metavar="TIME",
        section=_ETCD,
        env="ETCDCTL_DIAL_TIMEOUT",
        show_default="3s, or 8s through a Kubernetes port-forward",
        help="Timeout for connecting to a member.",
    ),
    _global_option(
        "--command-timeout",
        metavar="TIME",
        section=_ETCD,
        env="ETCDCTL_COMMAND_TIMEOUT",
        show_default="5s, or 3s for health checks",
        help="Timeout for short requests. Does not apply to snapshot transfers.",
    ),
    _global_option(
        "--user",
        metavar="NAME",
        section=_ETCD,
        env="ETCDCTL_USER",
        help="etcd user name. Prompts for the password if none is provided.",
    ),
    _global_option(
        "--password-file",
        type=_FILE_TEXT,
        metavar="FILE",
        section=_ETCD,
        help="File that contains the etcd user's password.",
    ),
    _global_option(
        "--ssh-node",
        metavar="[NAME=]ADDRESS",
        multiple=True,
        section=_SSH,
        help="Connect to this node instead of discovering the nodes automatically. Can be repeated.",
    ),
    _global_option(
        "--ssh-user",
        metavar="USER",
        section=_SSH,
        show_default="from your SSH configuration",
        help="User for logging in to the nodes.",
    ),
    _global_option(
        "--ssh-option",
        metavar="OPTION",
        multiple=True,
        section=_SSH,
        help="Pass an option to ssh, such as Port=2222. Can be repeated.",
    ),
    _global_option(
        "--talosconfig",
        type=_FILE_TEXT,
        metavar="FILE",
        section=_TALOS,
        env="TALOSCONFIG",
        help="Connect through the Talos API with this client configuration.",
    ),
    _global_option("--talos-context", metavar="NAME", section=_TALOS, help="Name of the talosconfig context to use."),
    _global_option(
        "--talos-nodes",
        metavar="IPS",
        multiple=True,
        section=_TALOS,
        help="Comma-separated addresses of the Talos control-plane nodes. Can be repeated.",
    ),
    _global_option(
        "--machine-config",
        type=_FILE,
        metavar="PATH",
        multiple=True,
        section=_TALOS,
        help="In a recovery, use the machine configurations in this file or directory instead of the stored ones. Can "
        "be repeated.",
    ),
    _global_option(
        "--statefulset",
        metavar="NS/NAME",
        section=_PODS,
        env="ETCD_DR_STATEFULSET",
        help="Namespace and name of the StatefulSet that runs etcd.",
    ),
    _global_option(
        "--pods-kubeconfig",
        type=_FILE_TEXT,
        metavar="FILE",
        section=_PODS,
        env="KUBECONFIG",
        help="kubeconfig file for the Kubernetes cluster that runs the StatefulSet.",
    ),
    _global_option(
        "--pods-context",
        metavar="NAME",
        section=_PODS,
        help="Name of the kubeconfig context to use for the StatefulSet.",
    ),
    _global_option(
        "--recipient",
        metavar="KEY",
        multiple=True,
        section=_KEYS,
        help="Encrypt to this age recipient (public key) instead of the configured recipients. Can be repeated.",
    ),
    _global_option(
        "--recipients-file",
        type=_FILE,
        metavar="FILE",
        multiple=True,
        section=_KEYS,
        help="Read age recipients from this file, one per line. Can be repeated.",
    ),
    _global_option(
        "--identity",
        type=_FILE,
        metavar="FILE",
        multiple=True,
        section=_KEYS,
        help="Decrypt with this age identity (private key), in addition to the configured identities. Can be repeated.",
    ),
    _global_option(
        "--no-encryption",
        is_flag=True,
        section=_KEYS,
        help="Store snapshots unencrypted. Anyone with read access to the store can read them.",
    ),
    _global_option(
        "--signer",
        type=click.Path(readable=False),
        metavar="KEY",
        multiple=True,
        section=_KEYS,
        help="Use only snapshots that are signed by this public key, or by a key in this file. Can be repeated.",
    ),
    _global_option(
        "--signing-key",
        type=_FILE,
        metavar="FILE",
        section=_KEYS,
        help="Sign new records with this SSH key. If FILE is a public key, ssh-agent is used for signing.",
    ),
    _global_option(
        "--output",
        "-o",
        "--write-out",
        "-w",
        type=click.Choice(("table", "json", "yaml")),
        metavar="FORMAT",
        section=_OUTPUT,
        show_default="table",
        help="Output format: table, json or yaml.",
    ),
    _global_option(
        "--log-level",
        type=click.Choice(("debug", "info", "warning", "error")),
        metavar="LEVEL",
        section=_OUTPUT,
        show_default="warning, or info for the operator",
        help="Log level: debug, info, warning or error.",
    ),
    _global_option(
        "--quiet", "-q", is_flag=True, section=_OUTPUT, help="Do not print progress or notes to standard error."
    ),
]
