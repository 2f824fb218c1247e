"""What is asked of Kubernetes: its control plane after a recovery, single objects for a person, and
the keys of what etcd holds.

Every call to an API server raises KubernetesError and its kinds.

A recovery asks each server by itself, with an administrator's rights (`ApiServer`):
- `deadline` is in seconds. Calls may be repeated.
- ApiUnreachable has a `context["reason"]` where more is known: `dropped`, nothing answers at all, as behind a firewall;
  `certificate`, the one that the server shows is refused.
- A revision here is etcd's, as the API's resourceVersion has it: what came with restored data has a lower one than
  what was written since.

Objects are read, compared and brought back with the rights of a person (`ObjectServer`):
- Bodies go out as they were stored; documents come back as JSON has them.
- A dry run goes the whole way, admission included, and keeps nothing. It needs the same rights as the real call.
- What is not there is None where a document is asked for.
- ApiSlow is about this one object: the server answers others. After a write the object may be there,
  or be changed: look.
- ApiUnreachable without a `context["status"]`: the server is gone.
- A server that is busy and says when to ask again is asked again. So is one that closes a connection in the middle; a
  write that had arrived all the same is then a ResourceConflict, with `context["attempts"]`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol

from etcd_dr.domain.left_behind import ClosedWebhook
from etcd_dr.domain.members.observation import KubernetesStatus
from etcd_dr.domain.objects.resources import Resource, Resources

Document = dict[str, Any]
"""One object of the API, as JSON has it."""


@dataclass(frozen=True, slots=True)
class ApiAccess:
    """How one node's own kube-apiserver is reached: its URL, and a kubeconfig whose rights and authority count there.

    The server that the kubeconfig itself names may be a load balancer, which any other node could answer for.
    """

    url: str
    kubeconfig: bytes = field(repr=False)


@dataclass(frozen=True, slots=True)
class Lead:
    """The lease by which one of several processes leads. `revision`: when it was last written."""

    component: str
    holder: str
    revision: int


@dataclass(frozen=True, slots=True)
class PodTrial:
    """How far a new pod has come. `missing`: what it still waits for, and on whom; empty: it has run, on `node`.

    `refused`: a policy of the cluster admits no such pod, and says why; then nothing more can be tried.
    """

    missing: str
    node: str = ""
    refused: str = ""


class ApiServer(Protocol):
    """One kube-apiserver."""

    def unready(self, *, deadline: float) -> tuple[str, ...]:
        """Return the checks of /readyz that fail; empty: it is ready."""

    def lead(self, component: str, *, deadline: float) -> Lead | None:
        """Return who leads a component of kube-system; None where nobody does, or ever did."""

    def end_lead(self, lead: Lead, *, deadline: float) -> bool:
        """Take the lead from a holder that is gone, so that the next one need not wait until it runs out.

        False where the lease was written since it was read: then its holder lives.
        """

    def lacking(self, *, since: int, deadline: float) -> tuple[str, ...]:
        """Return what the control plane still lacks: a node that is not ready, or that the Service
        `kubernetes` leaves out.

        What a kubelet said up to the revision `since` counts no more.
        """

    def silent_nodes(self, *, since: int, deadline: float) -> tuple[str, ...]:
        """Return the nodes whose kubelets have not been heard of after this revision."""

    def closed_webhooks(self, *, deadline: float) -> tuple[ClosedWebhook, ...]:
        """Return the webhooks that must answer, and whose Service is not there or leads nowhere."""

    def nodes_and_requests(self, *, deadline: float) -> KubernetesStatus:
        """Return how ready the nodes are, and the certificate signing requests that nobody has answered."""

    def try_out(self, name: str, *, deadline: float) -> PodTrial:
        """Bring a trial one step further, and return how far it is: a namespace, its account, a pod that runs once.

        Each step is the work of another component: kube-controller-manager makes the account, kube-scheduler finds a
        node, a kubelet runs the pod. It runs beside this server if that is possible: other kubelets may still be
        looking for theirs. Its program is one that the control plane's nodes have already.
        """

    def end_trial(self, name: str, *, deadline: float) -> None:
        """Delete the trial's namespace with all that is in it; it vanishes by itself then."""

    def close(self) -> None: ...


class ObjectServer(Protocol):
    """One API server. Safe from several threads at once; sixteen find a connection each."""

    @property
    def cluster(self) -> str:
        """What the person's kubeconfig calls it."""

    def resources(self, *, afresh: bool = False) -> Resources:
        """Return which collections there are; asked once for all threads, unless `afresh`."""

    def get(self, resource: Resource, namespace: str, name: str) -> Document | None:
        """Return an object as it is now."""

    def create(
        self, resource: Resource, namespace: str, body: bytes, *, dry_run: bool = False, manager: str = ""
    ) -> Document:
        """Create an object and return it. Raises ResourceConflict when its name is taken.

        `manager` is who has set all its fields, whatever the body says of that; empty: we are.
        """

    def replace(
        self, resource: Resource, namespace: str, name: str, body: bytes, *, dry_run: bool = False, status: bool = False
    ) -> Document:
        """Replace an object, or only its status, and return it. Raises ResourceConflict if it was written meanwhile."""

    def merge(self, resource: Resource, namespace: str, name: str, change: Mapping[str, Any]) -> Document:
        """Change the named fields only (merge patch)."""

    def delete(self, resource: Resource, namespace: str, name: str, *, uid: str) -> None:
        """Delete this very object. Raises ResourceMissing and ResourceConflict."""

    def list(self, resource: Resource, namespace: str = "", *, only_metadata: bool = False) -> Iterator[Document]:
        """Yield all objects of a collection, in one namespace or, if that is empty, in all. Raises ResourceMissing.

        However long it is, and however long its reader takes: each comes once, as it was when its part was read.
        """

    def close(self) -> None: ...


class ValueKeys(Protocol):
    def open(self, key: bytes, value: bytes) -> bytes:
        """Return the value of an etcd key in clear. One that no key opens comes back as it is."""

    def has_name_of(self, value: bytes) -> bool:
        """Whether there is a key of the name that an encrypted value tells."""


ReadKeys = Callable[[bytes, str], ValueKeys]
"""Returns the keys in the content of a file, which is called so. Raises ConfigError for what is no
EncryptionConfiguration."""


class EncryptionKey(Protocol):
    """One key of a file. `secret` is secret: it is compared in memory, and goes nowhere."""

    @property
    def provider(self) -> str: ...

    @property
    def name(self) -> str: ...

    @property
    def secret(self) -> bytes: ...


class ListKeys(Protocol):
    def __call__(self, body: bytes, *, subject: str) -> Sequence[EncryptionKey]:
        """Return the keys of a file, the one that encrypts first. Raises ConfigError for what is no
        EncryptionConfiguration."""
