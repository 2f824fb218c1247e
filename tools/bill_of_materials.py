"""The bill of materials of a release (CycloneDX), read from what the archive holds rather than from what it should hold.

- Libraries of Python say by themselves what they are (`*.dist-info/METADATA`).
- Programs of Go have the list of their modules built in (`go version -m`), but for Debian's etcd 3.4, which names its Go alone.
"""

from __future__ import annotations

import re
import shutil
import tarfile
import tempfile
import uuid
from collections.abc import Iterator
from datetime import UTC, datetime
from email.message import Message
from email.parser import BytesHeaderParser
from pathlib import Path

import zstandard
from cyclonedx.contrib.license.factories import LicenseFactory
from cyclonedx.model import ExternalReference, ExternalReferenceType, XsUri
from cyclonedx.model.bom import Bom, BomMetaData
from cyclonedx.model.component import Component, ComponentType
from cyclonedx.output.json import JsonV1Dot6
from packageurl import PackageURL

from etcd_dr.adapters.etcd_programs import InstalledPrograms

from .place import ETCD_PROGRAMS, run

_STATED = {
    "python": (r"python3(\.\d+)?|libpython3.*\.so.*", rb"\0(3\.\d+\.\d+)\0"),
    "openssl": (r"libcrypto.*\.so.*", rb"\0OpenSSL (\d\.\d+\.\d+\w*)"),
}
"""Files that have their version as text in them, and how it stands there."""
_SOURCE = "https://github.com/etcd-dr/etcd-dr"


def write_bill(archive: Path, target: Path, *, version: str, commit: str, committed_at: int) -> None:
    """Write what an archive (`.tar.zst`) is made of. Needs Go. Raises NotServed."""
    whole = _component("github", "etcd-dr/etcd-dr", f"v{version}", kind=ComponentType.APPLICATION)
    whole.version = version
    made_from = f"{_SOURCE}/tree/{commit}"
    whole.external_references.add(ExternalReference(type=ExternalReferenceType.VCS, url=XsUri(made_from)))
    bill = Bom(
        serial_number=uuid.uuid5(uuid.NAMESPACE_URL, made_from),
        metadata=BomMetaData(component=whole, timestamp=datetime.fromtimestamp(committed_at, UTC)),
    )
    known: dict[str, Component] = {}
    needed_by: dict[str, set[str]] = {}
    with tempfile.TemporaryDirectory(dir=target.parent) as scratch:
        for part, needed in _parts(archive, Path(scratch)):
            known |= {str(each.purl): each for each in (part, *needed)}
            needed_by.setdefault(str(part.purl), set()).update(str(each.purl) for each in needed)
    bill.components.update(known.values())
    bill.register_dependency(whole, [known[each] for each in needed_by])
    for part_name, names in needed_by.items():
        bill.register_dependency(known[part_name], [known[name] for name in names])
    target.write_text(JsonV1Dot6(bill).output_as_string(indent=2) + "\n", encoding="utf-8")


def _parts(archive: Path, scratch: Path) -> Iterator[tuple[Component, list[Component]]]:
    """Yield Python and OpenSSL, each library, and each program of etcd with its modules."""
    with zstandard.open(archive, "rb") as unpacked, tarfile.open(fileobj=unpacked, mode="r|") as packed:
        for member in packed:
            path = Path(member.name)
            is_library = path.name == "METADATA" and path.parent.suffix == ".dist-info"
            stated = next((name for name, (file, _) in _STATED.items() if re.fullmatch(file, path.name)), None)
            if not member.isfile() or not (is_library or stated or path.name in ETCD_PROGRAMS):
                continue
            body = packed.extractfile(member)
            assert body is not None
            if is_library:
                yield _library(BytesHeaderParser().parsebytes(body.read())), []
                continue
            if stated:
                if found := re.search(_STATED[stated][1], body.read()):
                    yield _component("generic", stated, found[1].decode()), []
                continue
            program = scratch / path.name
            with program.open("wb") as copy:
                shutil.copyfileobj(body, copy)
            program.chmod(0o755)
            yield _program(program)


def _library(metadata: Message) -> Component:
    name = re.sub(r"[-_.]+", "-", metadata["Name"]).lower()
    component = _component("pypi", name, metadata["Version"])
    said = metadata["License-Expression"] or metadata["License"] or ""
    if said and len(said.splitlines()) == 1:  # older ones have the whole text there
        component.licenses.add(LicenseFactory().make_from_string(said))
    return component


def _program(program: Path) -> tuple[Component, list[Component]]:
    """Return the release of etcd that a program is, and the modules that are built into it."""
    [found] = InstalledPrograms([program.parent]).find(program.name)
    modules = modules_of(run("go", "version", "-m", program))
    etcd = _component("github", "etcd-io/etcd", f"v{found.version}", kind=ComponentType.APPLICATION)
    return etcd, [_component("golang", name, version) for name, version in modules.items()]


def modules_of(listed: str) -> dict[str, str]:
    """Return the versions of all modules in a program, from what `go version -m` printed."""
    first, *lines = listed.splitlines()
    modules = {"stdlib": first.rpartition(": go")[2].split()[0]}
    last = ""
    for line in lines:
        word, name, *rest = line.strip("\t").split("\t")
        if word not in ("mod", "dep", "=>") or not rest:
            continue
        if word == "=>":
            modules.pop(last, None)
        if rest[0] != "(devel)":  # the one that is built has no release
            modules[name], last = rest[0], name
    return modules


def _component(
    kind_of_package: str, name: str, version: str, *, kind: ComponentType = ComponentType.LIBRARY
) -> Component:
    namespace, _, last = name.rpartition("/")
    purl = PackageURL(type=kind_of_package, namespace=namespace or None, name=last, version=version)
    shown = last if kind is ComponentType.APPLICATION else name
    return Component(name=shown, version=version, type=kind, purl=purl, bom_ref=str(purl))
