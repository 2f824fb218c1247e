"""The remedy for a node that has lost an address on which etcd listens, for `doctor` and for recoveries."""

from __future__ import annotations

import shlex
from collections.abc import Sequence

from etcd_dr.domain.nodes.advice import PlatformAdvice
from etcd_dr.domain.nodes.lost_addresses import LostAddress
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.hints import ShellCommand, hint

RECOVER_AFTER_ADDRESS_CHANGE = hint(
    "Then run the recovery, which starts etcd and updates the member list. If it cannot reach a node at its old "
    "address, specify every node with --ssh-node NAME=ADDRESS:",
    ShellCommand("etcd-dr restore"),
)
_NEW_ADDRESS = "NEW-ADDRESS"


def describe_lost_addresses(lost: Sequence[LostAddress]) -> str:
    return "; ".join(address.description for address in lost)


def lost_address_hint(node: NodeReport, lost: Sequence[LostAddress], platform: PlatformAdvice) -> str:
    """Return the steps after which etcd can start. `RECOVER_AFTER_ADDRESS_CHANGE` is the last step."""
    old = " and ".join(address.configured for address in lost)
    new = " and ".join(address.successor or "the new address" for address in lost)
    return hint(
        f"If possible, give {node.name} the address {old} again, for example with a DHCP reservation. Nothing else "
        "has to change then.",
        _edit_hint(node, lost, platform),
        platform.reissue_certificates_hint(node, new) if _uses_certificates(node) else "",
        "The Kubernetes components on this node may use the old address too. See `etcd-dr docs change-a-node-address`."
        if node.api_server is not None
        else "",
    )


def _uses_certificates(node: NodeReport) -> bool:
    return node.etcd is not None and any(map(node.etcd.settings.get, ("cert-file", "peer-cert-file")))


def _edit_hint(node: NodeReport, lost: Sequence[LostAddress], platform: PlatformAdvice) -> str:
    files = node.etcd.listener_files if node.etcd is not None else ()
    if not files:
        reload = f" Then run `{platform.reload_command}`." if platform.reload_command else ""
        return f"To keep the new address, replace the old one in {platform.settings_location}.{reload}"
    expressions = [word for address in lost for word in ("-e", _substitution(address))]
    command = shlex.join(["sed", "-i", "--follow-symlinks", *expressions, *files])
    if platform.reload_command:
        command += f" && {platform.reload_command}"
    return hint("To keep the new address, replace the old one in etcd's settings:", ShellCommand(node.command(command)))


def _substitution(address: LostAddress) -> str:
    successor = address.successor or _NEW_ADDRESS
    if ":" in address.spelling:
        return rf"s/\[{address.spelling}\]/[{successor}]/gI"
    pattern = address.spelling.replace(".", r"\.")
    return rf"s/\b{pattern}\b/{successor}/g"
