"""The configuration documents of Talos 1.14 and 1.15 that the simulator accepts, although talosctl does not know them.

The fields and conflicts follow pkg/machinery/config/types at v1.15.0.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Schema:
    """The dotted paths of a document's fields, and of the v1alpha1 fields that it replaces. `minor` added it."""

    replaces: tuple[str, ...] = ()
    required: tuple[str, ...] = ()
    optional: tuple[str, ...] = ()
    allows_workers: bool = False
    minor: int = 14


_ISSUER = ("issuingCA.cert", "issuingCA.key")
_POD_FIELDS = ("extraArgs", "env", "resources")

NEWER_DOCUMENTS = {
    "DiscoveryIdentityConfig": Schema(
        replaces=("cluster.id", "cluster.secret"), required=("clusterID", "clusterSecret"), allows_workers=True
    ),
    "DiscoveryServiceConfig": Schema(
        replaces=("cluster.discovery",), required=("name", "endpoint"), allows_workers=True
    ),
    "EtcdCAConfig": Schema(replaces=("cluster.etcd",), required=_ISSUER, optional=("acceptedCAs",), minor=15),
    "EtcdMemberConfig": Schema(
        replaces=("cluster.etcd",), optional=("image", "extraArgs", "advertisedSubnets", "listenSubnets"), minor=15
    ),
    "KubeAPIServerCAConfig": Schema(replaces=("cluster.ca",), optional=(*_ISSUER, "acceptedCAs"), allows_workers=True),
    "KubeAPIServerConfig": Schema(
        replaces=("cluster.apiServer", "cluster.controlPlane.localAPIServerPort"),
        required=("image",),
        optional=(*_POD_FIELDS, "apiPort", "certExtraSANs", "startupProbes"),
    ),
    "KubeAggregatorCAConfig": Schema(replaces=("cluster.aggregatorCA",), required=_ISSUER, optional=("acceptedCAs",)),
    "KubeClusterConfig": Schema(
        replaces=("cluster.clusterName", "cluster.controlPlane.endpoint"),
        required=("clusterName", "endpoint"),
        allows_workers=True,
    ),
    "KubeControllerManagerConfig": Schema(
        replaces=("cluster.controllerManager",), required=("image",), optional=(*_POD_FIELDS, "enabled")
    ),
    "KubeEtcdEncryptionConfig": Schema(
        replaces=("cluster.secretboxEncryptionSecret", "cluster.aescbcEncryptionSecret"), required=("config",)
    ),
    "KubeNetworkConfig": Schema(
        replaces=("cluster.network",), required=("dnsDomain", "podSubnets", "serviceSubnets"), allows_workers=True
    ),
    "KubeNodeConfig": Schema(
        replaces=(
            "cluster.allowSchedulingOnControlPlanes",
            "machine.kubelet.nodeIP",
            "machine.nodeAnnotations",
            "machine.nodeLabels",
            "machine.nodeTaints",
        ),
        optional=("skipNodeRegistration", "registerWithFQDN", "nodeIP.validSubnets", "labels", "annotations", "taints"),
        allows_workers=True,
    ),
    "KubeProxyConfig": Schema(
        replaces=("cluster.proxy",), optional=("enabled", "image", "mode", "config", "extraArgs", "resources")
    ),
    "KubeSchedulerConfig": Schema(
        replaces=("cluster.scheduler",), required=("image",), optional=(*_POD_FIELDS, "enabled", "config")
    ),
    "KubeServiceAccountConfig": Schema(
        replaces=("cluster.serviceAccount",), required=("issuer.privateKey", "issuer.issuerURL"), optional=("accepted",)
    ),
    "KubeTalosAPIAccessConfig": Schema(
        replaces=("machine.features.kubernetesTalosAPIAccess",),
        optional=("allowedRoles", "allowedKubernetesNamespaces"),
    ),
    "KubeletConfig": Schema(
        replaces=("machine.kubelet",),
        required=("image",),
        optional=("config", "extraArgs", "clusterDNS", "defaultRuntimeSeccompProfileEnabled"),
        allows_workers=True,
    ),
    "StaticEndpointsConfig": Schema(optional=("addresses", "hostnames"), allows_workers=True, minor=15),
    "UnattendedInstallConfig": Schema(
        replaces=("machine.install",),
        required=("provisioning.diskSelector.match",),
        optional=("installer.image", "provisioning.wipe", "reboot"),
        allows_workers=True,
    ),
}
