"""Describes an etcd that runs as a systemd service next to kubeadm's static pods, and adapts it to a new machine.

Kubespray and KubeKey install etcd in this way by default. All settings are in an environment file, and the key of
etcd's CA is on every member's machine, so one machine's files are enough to set up any other member.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Self

from etcd_dr.domain.kubeadm.settings import replace_address
from etcd_dr.domain.nodes.discovery import routable_hosts

UNIT = "etcd.service"
UNIT_FILE = f"/etc/systemd/system/{UNIT}"
_DROP_INS = f"{UNIT_FILE}.d"
_ASSIGNMENT = re.compile(r"""(?m)^[ \t]*(\w+)[ \t]*=[ \t]*(["']?)(.*?)\2[ \t\r]*$""")
_HOST_IN_FILE_NAME = re.compile(r"(/(?:member|admin)-)[^/]+?((?:-key)?\.pem)$")
_KEY_PAIR_VARIABLES = (
    ("ETCD_CERT_FILE", "ETCD_KEY_FILE", "ETCD_TRUSTED_CA_FILE"),
    ("ETCD_PEER_CERT_FILE", "ETCD_PEER_KEY_FILE", "ETCD_PEER_TRUSTED_CA_FILE"),
    ("ETCDCTL_CERT", "ETCDCTL_KEY", "ETCD_TRUSTED_CA_FILE"),
)
_URL_PORTS = {"ETCD_ADVERTISE_CLIENT_URLS": 2379, "ETCD_INITIAL_ADVERTISE_PEER_URLS": 2380}


@dataclass(frozen=True, slots=True)
class KeyPairPaths:
    """The paths of a certificate, its key, and the CA that issues it."""

    certificate: str
    key: str
    authority: str

    @property
    def authority_key(self) -> str:
        stem, suffix = posixpath.splitext(self.authority)
        return f"{stem}-key.pem" if suffix == ".pem" else f"{stem}.key"


@dataclass(frozen=True, slots=True)
class SystemdEtcd:
    """`unit_files` includes the drop-ins, and `environment` holds the variables of `environment_files`."""

    unit_files: tuple[str, ...]
    directives: Mapping[str, str]
    environment_files: tuple[str, ...]
    environment: Mapping[str, str]

    @classmethod
    def parse(cls, files: Mapping[str, bytes]) -> Self:
        """Read the service from a node's files. Missing files leave it incomplete, which `obstacle` reports."""
        drop_ins = sorted(path for path in files if path.startswith(f"{_DROP_INS}/") and path.endswith(".conf"))
        # The drop-ins of a recovery apply only to that recovery.
        unit_files = [path for path in (UNIT_FILE, *drop_ins) if path in files and "etcd-dr" not in path]
        directives = list(_read_assignments(files, unit_files))
        paths = [value.lstrip("-") for name, value in directives if name == "EnvironmentFile"]
        paths = [path for path in paths if path.startswith("/")]
        return cls(tuple(unit_files), dict(directives), tuple(paths), dict(_read_assignments(files, paths)))

    @property
    def program(self) -> str:
        return self.directives.get("ExecStart", "")

    @property
    def data_directory(self) -> str:
        return self.environment.get("ETCD_DATA_DIR", "")

    @property
    def key_pairs(self) -> tuple[KeyPairPaths, ...]:
        """The certificates of the member, starting with the one that it serves to clients."""
        paths = ([self.environment.get(name, "") for name in names] for names in _KEY_PAIR_VARIABLES)
        return tuple(dict.fromkeys(KeyPairPaths(*pair) for pair in paths if all(map(posixpath.isabs, pair))))

    @property
    def authority_files(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(path for pair in self.key_pairs for path in (pair.authority, pair.authority_key)))

    @property
    def needed_paths(self) -> tuple[str, ...]:
        return (UNIT_FILE, _DROP_INS, *self.environment_files, *self.authority_files)

    def serves(self, etcd_servers: str) -> bool:
        """Return whether an API server on the same machine uses this member, according to its --etcd-servers."""
        urls = (self.environment.get(name, "") for name in ("ETCD_ADVERTISE_CLIENT_URLS", "ETCD_LISTEN_CLIENT_URLS"))
        return any(url in etcd_servers.split(",") for url in ",".join(urls).split(",") if url)

    @property
    def obstacle(self) -> str:
        """The reason why the service cannot be set up on another machine, or an empty string."""
        if len(self.environment_files) != 1 or "Environment" in self.directives or len(self.program.split()) != 1:
            return f"the settings of {UNIT} are not in a single environment file"
        if posixpath.basename(self.program) != "etcd" or self.directives.get("User", "root") != "root":
            return f"{UNIT} does not run etcd directly as root"
        for name in ("ETCD_DATA_DIR", *_KEY_PAIR_VARIABLES[0], *_KEY_PAIR_VARIABLES[1]):
            if not posixpath.isabs(self.environment.get(name, "")):
                return f"{self.environment_files[0]} does not set {name} to an absolute path"
        for name, port in _URL_PORTS.items():
            if not re.fullmatch(rf"https://[^,]+:{port}", self.environment.get(name, "")):
                return f"{name} is not a single HTTPS URL with port {port}"
        unsupported = [name for name in self.environment if re.search(r"_(ALLOWED_|CRL_|CONFIG_FILE|WAL_DIR)", name)]
        return f"{self.environment_files[0]} sets {unsupported[0]}" if unsupported else ""

    def for_machine(self, *, member: str, host_name: str, address: str, members: Mapping[str, Sequence[str]]) -> Self:
        """Return the service of a new member. `members` has the peer URLs of all members, including the new one."""
        environment = {}
        for name, old_value in self.environment.items():
            value = _HOST_IN_FILE_NAME.sub(lambda match: f"{match[1]}{host_name}{match[2]}", old_value)
            if name.endswith(("_URLS", "_ENDPOINTS")):
                value = ",".join(dict.fromkeys(_at_address(url, address) for url in value.split(",")))
            environment[name] = member if name.endswith("_INSTANCE_ID") else value
        environment.pop("ETCD_FORCE_NEW_CLUSTER", None)
        environment |= {
            "ETCD_NAME": member,
            "ETCD_INITIAL_CLUSTER": ",".join(f"{name}={url}" for name, urls in members.items() for url in urls),
            "ETCD_INITIAL_CLUSTER_STATE": "existing",  # A member that loses its data must not start a second cluster.
        }
        return replace(self, environment=environment)

    @property
    def environment_text(self) -> str:
        return "".join(f"{name}={value}\n" for name, value in self.environment.items())


def _read_assignments(files: Mapping[str, bytes], paths: Sequence[str]) -> Iterator[tuple[str, str]]:
    for path in paths:
        for name, _, value in _ASSIGNMENT.findall(files.get(path, b"").decode(errors="replace")):
            yield name, value


def _at_address(url: str, address: str) -> str:
    hosts = routable_hosts([url])
    return replace_address(url, hosts[0], address) if hosts else url
