"""etcd as a static pod of the kubelet, the way kubeadm runs it.

- The kubelet starts what lies in its manifests directory and stops what leaves it. So stopping is moving the manifest
  into `etcd-dr-<recovery id>` beside that directory, on the same file system, and starting is moving it back.
- To join, a copy with other flags takes the manifest's place; the original waits as `etcd.yaml.original`.
- Writers are the manifests of kube-apiserver (and others that were configured). kube-scheduler and
  kube-controller-manager write through it alone, and go and come with it: after a restore they would go on with caches
  of the old state. Whenever etcd is stopped, those that this recovery has fenced are looked for again.
  Certificates, kubeconfigs and every other manifest are left as they are.
- A process is gone when neither crictl, where there is one, nor /proc shows it any more. A kubelet that has not reached
  an API server since its own start, as after a power cut that took the quorum, ends none: then its containers are ended
  here.
- A kubelet that does not start what came back is restarted: it forgets then why it waited.
- "Ran before" means that the manifest was in place: the kubelet would have started it again and again.
"""

from __future__ import annotations

import json
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import PurePosixPath
from typing import Any

from etcd_dr.adapters.platforms import pod_scripts, scripts
from etcd_dr.adapters.platforms.examination import CLIENT_FLAGS, Answers, Probe, unit_state
from etcd_dr.adapters.platforms.manifest import (
    EtcdManifest,
    ManifestUnreadable,
    describe_pod,
    joining,
    program_of,
    read_manifest,
)
from etcd_dr.adapters.platforms.node import KUBELET, EtcdService, NodeGroup, open_over_ssh
from etcd_dr.adapters.platforms.settings import READ_CONFIG
from etcd_dr.adapters.platforms.shell import LOG_LINES, Visit
from etcd_dr.config.connections import ControlPlaneSection, StaticPodSection
from etcd_dr.domain.health.observation import Answer
from etcd_dr.domain.nodes.etcd import Launch, refuse_forced
from etcd_dr.domain.nodes.report import ContainerStatus, NodeReport
from etcd_dr.domain.text import for_count, host_and_port
from etcd_dr.errors import Failure, NodeFault, NodeUnreachable
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Cancellation
from etcd_dr.ports.kubernetes import ApiAccess

# In the order in which they are stopped.
_WORK_THROUGH_WRITERS = ("kube-scheduler.yaml", "kube-controller-manager.yaml")
# What a kube-apiserver has answered is in etcd. etcd itself must not be killed while it writes.
_WRITER_ENDS_SECONDS = 0
_ETCD_ENDS_SECONDS = 20
_KUBELET_ENDS_ETCD_SECONDS = 2
_TAKEN_UP_SECONDS = 15.0
"""How long a kubelet usually takes at most until a manifest that came back runs."""
_API_PORT = "6443"
_EVERYWHERE = ("0.0.0.0", "::")  # noqa: S104 - compared with, not listened on
_KUBECONFIG_BYTES = 1 << 20

_RUNTIMES = ("containerd.service", "crio.service", "cri-docker.service")
_TIMED_OUT = (124, 137, 143)

_Located = tuple[str, bytes]
"""Where a manifest is now, and its text."""


def open_nodes(section: ControlPlaneSection, cancellation: Cancellation) -> NodeGroup:
    return open_over_ssh(
        section, cancellation, make=lambda visit, address: StaticPodService(visit, section.static_pod, address=address)
    )


class StaticPodService(EtcdService):
    """`address` is where the node is reached, for an API server that does not say where it is."""

    def __init__(self, visit: Visit, settings: StaticPodSection, *, address: str = "") -> None:
        super().__init__(visit)
        self._address = address
        self._kubeconfig = settings.kubeconfig
        self._file = settings.manifest
        self._writers = settings.writers
        through = [file for file in _WORK_THROUGH_WRITERS if settings.writers and file not in settings.writers]
        self._fenced = (*through, *settings.writers)
        self._manifests_dir = settings.manifests_dir.rstrip("/")
        self._beside = str(PurePosixPath(self._manifests_dir).parent)

    @property
    def recovery_dir(self) -> str:
        """Where the recovery keeps the manifests that it moved away."""
        return f"{self._beside}/etcd-dr-{self.visit.recovery_id}"

    def read(self, probe: Probe) -> NodeReport:
        wanted = () if probe.is_for_doctor else (self._file, *self._writers)
        answers, seen = probe.begin(pod_scripts.LOOK, self._manifests_dir, self._beside, *wanted)
        there = {name: text.encode() for name, text in answers.below("manifest:") if not name.startswith(".")}
        found = {name: (f"{self._manifests_dir}/{name}", text) for name, text in there.items()} | _found(answers)
        if answers.text("manifests") is not None:
            manifests = tuple(describe_pod(name, text) for name, text in there.items())
            seen = replace(seen, manifests=Answer(manifests))
        seen = replace(
            seen,
            manifests_dir=self._manifests_dir,
            static_pod_path=(answers.text("staticPodPath") or "").strip("'\" "),
            elsewhere=answers.lines("elsewhere"),
        )
        manifest = None
        if self._file in found:
            where, text = found[self._file]
            try:
                manifest = read_manifest(text, path=where, read_config=partial(probe.output, READ_CONFIG))
            except ManifestUnreadable as error:
                called = where if probe.is_for_doctor else self._file
                seen = replace(seen, why_unknown=f"{called}: {error}", config_fault=error.config_fault)
        elif not probe.is_for_doctor:
            moved = f", but an etcd manifest was found at {seen.elsewhere[0]}" if seen.elsewhere else ""
            seen = replace(
                seen, why_unknown=f"the pod manifest {self._file} is missing from {self._manifests_dir}{moved}"
            )
        if manifest is not None:
            seen = replace(seen, etcd=manifest.launch, etcd_version=manifest.version)
        apiserver = next((m for m in seen.manifests.value or () if m.pod == "kube-apiserver"), None)
        writers = {_name(file): _program_of(file, found[file][1]) for file in self._writers if file in found}
        etcd_uid, apiserver_uid, *uids = _uids(
            probe,
            (manifest.program, manifest.signature) if manifest is not None else None,
            (apiserver.program, "") if apiserver is not None else None,
            *((program, "") for program in writers.values()),
        )
        seen = replace(
            seen,
            is_running=etcd_uid.isdigit() if etcd_uid else None,
            process_uid=int(etcd_uid) if etcd_uid.isdigit() else None,
            apiserver_runs=apiserver_uid.isdigit() if apiserver_uid else None,
            writers={name: uid.isdigit() for name, uid in zip(writers, uids, strict=True)},
        )
        client = apiserver.settings if apiserver is not None else {}
        client_files = {flag: path for flag in CLIENT_FLAGS if (path := client.get(flag))}
        seen = probe.with_data(seen, self.look_at_data, client_files=client_files)
        container = manifest.container if manifest is not None else "etcd"
        if probe.is_for_doctor:
            return _with_runtime(seen, probe.ask(pod_scripts.LOOK_AT_RUNTIME, container, str(LOG_LINES), KUBELET))
        return replace(seen, log_tail=probe.log(pod_scripts.ETCD_LOG, container))

    def runs(self) -> bool | None:
        try:
            manifest = self._manifest()
        except NodeFault:
            manifest = None
        if manifest is None:
            return None
        uid = self.visit.output(scripts.FIND_PROCESSES, manifest.program, manifest.signature)
        return uid.strip() != b"-"

    def launch(self) -> tuple[Launch | None, str]:
        manifest = self._manifest()
        return (manifest.launch if manifest is not None else None), ""

    def fence_writers(self) -> tuple[str, ...]:
        stopped, found = self._move_away(*self._fenced)
        containers = [(*self._container_of(file, found.get(file)), "") for file in stopped]
        self._end(*containers, wait=0, seconds=_WRITER_ENDS_SECONDS)
        return tuple(map(_name, stopped))

    def lift_fence(self) -> tuple[str, ...]:
        return self._bring_back(self._fenced)

    def start_writers(self) -> None:
        self._bring_back(self._writers)

    def _bring_back(self, files: Sequence[str]) -> tuple[str, ...]:
        """Move back those of these that ran, the last one first, and return their names."""
        back = self.visit.output(pod_scripts.RAN, self.recovery_dir, *reversed(files)).decode().splitlines()
        if back:
            self._move_back(*back)
        found = self._find(*back)
        for file in (file for file in back if file in self._writers):
            with suppress(NodeFault):  # its manifest is back, whatever is in it
                self._have_taken_up(self._container_of(file, found.get(file))[1], "")
        return tuple(map(_name, back))

    def writer_log(self, name: str) -> tuple[str, ...]:
        file = next((file for file in self._fenced if _name(file) == name), None)
        if file is None:
            return ()
        container, _ = self._container_of(file, self._find(file).get(file))
        return self.visit.log(pod_scripts.LOG, container)

    def api_access(self) -> ApiAccess | None:
        for file, (_, text) in self._find(*self._writers, "kube-apiserver.yaml").items():
            server = describe_pod(file, text)
            if "kube-apiserver" not in (server.pod, server.program):
                continue
            done = self.visit.run(scripts.READ_HEAD, self._kubeconfig, str(_KUBECONFIG_BYTES))
            if done.status != scripts.IS_ABSENT:
                return ApiAccess(_url_of(server.settings, address=self._address), done.output)
        return None

    def stop(self) -> bool:
        ran, found = self._move_away(self._file, also_find=self._fenced)
        if self._file not in found:
            return bool(ran)
        manifest = self._read(*found.pop(self._file))
        containers = [(manifest.container, manifest.program, manifest.signature)]
        for file, located in found.items():
            if located[0] == f"{self.recovery_dir}/{file}":
                with suppress(NodeFault):  # the fence has reported a manifest that cannot be read
                    containers.append((*self._container_of(file, located), ""))
        self._end(*containers, wait=_KUBELET_ENDS_ETCD_SECONDS, seconds=_ETCD_ENDS_SECONDS)
        return bool(ran)

    def start(self, joins: Mapping[str, Sequence[str]] | None) -> None:
        found = self._find(self._file).get(self._file)
        if found is None:
            raise self.visit.fault(
                f"the pod manifest {self._file} was not found in {self._manifests_dir} or in the recovery "
                f"directories {self._beside}/etcd-dr-*",
                next_step=hint(
                    "Restore the pod manifest from a node backup or from a snapshot's companion files (manifests, "
                    "certificates and keys). Then run the same command again. To download the companion files, run:",
                    ShellCommand("etcd-dr snapshot fetch --companions NEW-DIRECTORY"),
                ),
            )
        where, text = found
        manifest = self._read(where, text)
        if PurePosixPath(where).parent != PurePosixPath(self._manifests_dir):
            refuse_forced(manifest.launch, node=self.visit.node)
            if joins is not None:
                self._put_joining(text, joins)
            self._move_back(self._file)
        if self._have_taken_up(manifest.program, manifest.signature):
            return
        done = self.visit.wait(scripts.AWAIT_THERE, manifest.program, manifest.signature)
        if done.status == scripts.IS_ABSENT:
            raise self.visit.fault(
                "timed out waiting for the kubelet to start etcd",
                next_step=hint(
                    "Check the kubelet log and the etcd container on the node:",
                    ShellCommand("journalctl -u kubelet -n 50"),
                    ShellCommand("crictl ps -a --name etcd"),
                ),
                context=self.visit.last_words(pod_scripts.LOG, manifest.container),
            )

    def restore_launch(self) -> None:
        self.visit.output(pod_scripts.RESTORE, *self._places(self._file))

    def _put_joining(self, text: bytes, joins: Mapping[str, Sequence[str]]) -> None:
        """Put a copy that joins into the place of the manifest that was moved away."""
        try:
            copy = joining(text, joins)
        except ManifestUnreadable as error:
            raise self.visit.fault(f"cannot configure etcd to join the cluster: {error}") from error
        part = f"{self._file}.joining"
        self.visit.write_file(f"{self.recovery_dir}/{part}", copy, mode="600")
        self.visit.output(pod_scripts.TAKE_PLACE, *self._places(self._file), part)

    def _move_away(self, *files: str, also_find: Sequence[str] = ()) -> tuple[list[str], dict[str, _Located]]:
        """Move these manifests away. Return those that were in place when this recovery did it first, and what `_find`
        says afterwards of them and of `also_find`."""
        places = (self._manifests_dir, self._beside, self.recovery_dir)
        probe = Probe(self.visit, is_for_doctor=False)
        answers = probe.ask(pod_scripts.MOVE_AWAY, *places, str(len(also_find)), *also_find, *files)
        return [file for file, ran in zip(files, answers.lines("ran"), strict=True) if ran == "yes"], _found(answers)

    def _move_back(self, *files: str) -> None:
        places = (self._manifests_dir, self.recovery_dir)
        done = self.visit.run(pod_scripts.MOVE_BACK, *places, *files)
        if done.status == scripts.IS_ABSENT:
            raise self.visit.fault(
                f"cannot find {', '.join(done.output.decode().splitlines())} in {self._manifests_dir} or in this "
                "recovery's directory on the node",
                next_step=hint(
                    "Another recovery may have moved the pod manifest. To search for the file, run on the node:",
                    ShellCommand(f"ls {self._beside}/etcd-dr-*/"),
                ),
            )

    def _places(self, file: str) -> tuple[str, str, str]:
        return self._manifests_dir, file, self.recovery_dir

    def _find(self, *files: str) -> dict[str, _Located]:
        """Return where these manifests are now, and their texts; without those that are nowhere."""
        if not files:
            return {}
        probe = Probe(self.visit, is_for_doctor=False)
        return _found(probe.ask(pod_scripts.FIND_MANIFESTS, self._manifests_dir, self._beside, *files))

    def _manifest(self) -> EtcdManifest | None:
        """Return etcd's manifest, wherever it is now; None: nowhere. Raises NodeFault where it cannot be read."""
        found = self._find(self._file).get(self._file)
        return self._read(*found) if found is not None else None

    def _read(self, where: str, text: bytes) -> EtcdManifest:
        with self._readable(self._file):
            return read_manifest(text, path=where, read_config=lambda name: self.visit.output(READ_CONFIG, name))

    @contextmanager
    def _readable(self, file: str) -> Iterator[None]:
        try:
            yield
        except ManifestUnreadable as error:
            raise self.visit.fault(
                f"cannot use {file}: {error}",
                next_step=f"Compare {self._manifests_dir}/{file} with the same file on another control-plane node.",
            ) from error

    def _have_taken_up(self, program: str, signature: str) -> bool:
        """Restart the kubelet where it has not started a program whose manifest is back; say whether that runs already.

        It takes up no manifest that changed before it has reached an API server, and waits for up to five minutes
        before it starts what ended again and again, also where the manifest was away meanwhile (kuberuntime,
        doBackOff).
        """
        soon = replace(self.visit, until=min(self.visit.until, time.monotonic() + _TAKEN_UP_SECONDS))
        if soon.wait(scripts.AWAIT_THERE, program, signature).status != scripts.IS_ABSENT:
            return True
        # A restarted kubelet shows its pods to the API before it starts them. Without etcd this node's API server takes the
        # question and does not answer; once it has ended, the kubelet goes on.
        if signature:
            self.visit.output(pod_scripts.STOP_CONTAINERS, *map(_name, self._writers))
        self.restart_kubelet()
        return False

    def _container_of(self, file: str, found: _Located | None) -> tuple[str, str]:
        """Return the names of a pod's container and program."""
        if found is not None and file in self._writers:
            with self._readable(file):
                return program_of(found[1])
        if found is not None:
            with suppress(ManifestUnreadable):
                return program_of(found[1])
        return _name(file), _name(file)

    def _end(self, *containers: tuple[str, str, str], wait: int, seconds: int) -> None:
        """Return once these run no more: container, program, and a flag or nothing.

        The kubelet has `wait` seconds to begin with it; then each gets `seconds` to end in order.
        """
        words = [word for container in containers for word in container]
        done = self.visit.wait(pod_scripts.END_CONTAINERS, str(wait), str(seconds), *words)
        if done.status != scripts.STILL_RUNS:
            return
        running = [line.split(" ") for line in done.output.decode().splitlines()]
        names = " and ".join(name for name, _, _ in running)
        processes = [process for _, process, _ in running if process != "-"]
        by_hand = (
            f"kill {' '.join(processes)}"
            if processes
            else f"timeout 60 crictl stop --timeout {_ETCD_ENDS_SECONDS} $(crictl ps -q --name '^{running[0][0]}$')"
        )
        raise self.visit.fault(
            f"{names} "
            f"{for_count(len(running), 'is still running after its manifest was', 'are still running after their manifests were')} "
            "moved aside",
            next_step=hint(
                "etcd-dr could not stop the containers because crictl is missing or failed on the node. The kubelet "
                "does not stop pods until it has connected to an API server. Stop the remaining processes manually "
                "on the node:",
                ShellCommand(by_hand),
                "Then run the same etcd-dr command again.",
            ),
            context={"said": done.errors[-1000:]},
        )


def _uids(probe: Probe, *programs: tuple[str, str] | None) -> tuple[str, ...]:
    """Return whom each program runs as, a dash where it does not run, and nothing where that is not known."""
    words = [word for program in programs for word in program or ("", "")]
    told = probe.output(scripts.FIND_PROCESSES, *words).decode().split()
    uids = told if len(told) == len(programs) else ("",) * len(programs)
    return tuple(uid if program is not None else "" for uid, program in zip(uids, programs, strict=True))


def _with_runtime(seen: NodeReport, answers: Answers) -> NodeReport:
    units = (unit_state(unit, answers.text(f"runtime:{unit}")) for unit in _RUNTIMES)
    return replace(
        seen,
        kubelet=unit_state(KUBELET, answers.text("kubelet")),
        kubelet_log=answers.lines("kubelet_log"),
        runtime_units=tuple(unit for unit in units if unit is not None and unit.exists),
        containers=_containers(answers),
        log_tail=answers.lines("log") or answers.lines("crictl_log"),
    )


def _containers(answers: Answers) -> Answer[tuple[ContainerStatus, ...]]:
    text = answers.text("containers")
    status = answers.status("containers")
    if text is None or status is None:
        return Answer()
    if status in _TIMED_OUT:
        return Answer.failed(Failure(NodeUnreachable.code, "crictl timed out"))
    try:
        listed = json.loads(text)["containers"] if status == 0 else None
    except (ValueError, KeyError, TypeError):
        listed = None
    if not isinstance(listed, list):
        said = (*answers.lines("containers"), *answers.lines("errors:containers"))
        return Answer.failed(
            Failure(NodeFault.code, said[-1].strip() if said else f"crictl exited with status {status}")
        )
    return Answer(tuple(_container_status(each) for each in listed if isinstance(each, dict)))


def _container_status(listed: dict[str, Any]) -> ContainerStatus:
    metadata = listed.get("metadata")
    known = metadata if isinstance(metadata, dict) else {}
    attempt = known.get("attempt")
    return ContainerStatus(
        name=str(known.get("name", "")),
        state=str(listed.get("state", "")),
        attempt=attempt if isinstance(attempt, int) else 0,
    )


def _url_of(settings: Mapping[str, str], *, address: str) -> str:
    """Return where a kube-apiserver with these flags is reached from outside of its node."""
    advertised = settings.get("advertise-address", "")
    host = advertised if advertised and advertised not in _EVERYWHERE else address
    return f"https://{host_and_port(host, settings.get('secure-port') or _API_PORT)}"


def _found(answers: Answers) -> dict[str, _Located]:
    """Return what pod_scripts.FIND_MANIFESTS answered, by file."""
    told = ((file, text.partition("\n")) for file, text in answers.below("at:"))
    return {file: (where, text.encode()) for file, (where, _, text) in told}


def _program_of(file: str, text: bytes) -> str:
    try:
        return program_of(text)[1]
    except ManifestUnreadable:
        return _name(file)


def _name(file: str) -> str:
    return file.removesuffix(".yaml").removesuffix(".yml").removesuffix(".json")
