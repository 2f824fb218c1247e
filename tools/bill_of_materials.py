"""Generate a CycloneDX software bill of materials (SBOM) from the actual contents of a release archive.

Python packages are identified by `*.dist-info/METADATA`. Go binaries embed their module list, which `go version -m`
prints. The exception is Debian's etcd 3.4, which reports only its Go version.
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

from .install_directory import ETCD_PROGRAMS
from .process import run

_EMBEDDED_VERSIONS = {
    "python": (r"python3(\.\d+)?|libpython3.*\.so.*", rb"\0(3\.\d+\.\d+)\0"),
    "openssl": (r"libcrypto.*\.so.*", rb"\0OpenSSL (\d\.\d+\.\d+\w*)"),
}
"""Components that embed their version in a binary, each with a file name pattern and a version pattern."""
_SOURCE = "https://github.com/etcd-dr/etcd-dr"


def write_sbom(archive: Path, target: Path, *, version: str, commit: str, committed_at: int) -> None:
    repository = _SOURCE.removeprefix("https://github.com/")
    application = _component("github", repository, f"v{version}", kind=ComponentType.APPLICATION)
    application.version = version
    source_url = f"{_SOURCE}/tree/{commit}"
    application.external_references.add(ExternalReference(type=ExternalReferenceType.VCS, url=XsUri(source_url)))
    bom = Bom(
        serial_number=uuid.uuid5(uuid.NAMESPACE_URL, source_url),
        metadata=BomMetaData(component=application, timestamp=datetime.fromtimestamp(committed_at, UTC)),
    )
    components: dict[str, Component] = {}
    dependency_graph: dict[str, set[str]] = {}
    with tempfile.TemporaryDirectory(dir=target.parent) as scratch:
        for component, dependencies in _scan_components(archive, Path(scratch)):
            components |= {str(entry.purl): entry for entry in (component, *dependencies)}
            dependency_graph.setdefault(str(component.purl), set()).update(str(entry.purl) for entry in dependencies)
    bom.components.update(components.values())
    bom.register_dependency(application, [components[purl] for purl in dependency_graph])
    for purl, names in dependency_graph.items():
        bom.register_dependency(components[purl], [components[name] for name in names])
    target.write_text(JsonV1Dot6(bom).output_as_string(indent=2) + "\n", encoding="utf-8")


def _scan_components(archive: Path, scratch: Path) -> Iterator[tuple[Component, list[Component]]]:
    with zstandard.open(archive, "rb") as unpacked, tarfile.open(fileobj=unpacked, mode="r|") as packed:
        for member in packed:
            path = Path(member.name)
            is_library = path.name == "METADATA" and path.parent.suffix == ".dist-info"
            embedded_name = next(
                (name for name, (file, _) in _EMBEDDED_VERSIONS.items() if re.fullmatch(file, path.name)), None
            )
            if not member.isfile() or not (is_library or embedded_name or path.name in ETCD_PROGRAMS):
                continue
            body = packed.extractfile(member)
            assert body is not None
            if is_library:
                yield _python_component(BytesHeaderParser().parsebytes(body.read())), []
                continue
            if embedded_name:
                if match := re.search(_EMBEDDED_VERSIONS[embedded_name][1], body.read()):
                    yield _component("generic", embedded_name, match[1].decode()), []
                continue
            program = scratch / path.name
            with program.open("wb") as copy:
                shutil.copyfileobj(body, copy)
            program.chmod(0o755)
            yield _etcd_components(program)


def _python_component(metadata: Message) -> Component:
    name = re.sub(r"[-_.]+", "-", metadata["Name"]).lower()
    component = _component("pypi", name, metadata["Version"])
    license_text = metadata["License-Expression"] or metadata["License"] or ""
    if license_text and len(license_text.splitlines()) == 1:  # Older packages put the full license text in this field.
        component.licenses.add(LicenseFactory().make_from_string(license_text))
    return component


def _etcd_components(program: Path) -> tuple[Component, list[Component]]:
    [installed] = InstalledPrograms([program.parent]).find(program.name)
    modules = parse_go_modules(run("go", "version", "-m", program))
    etcd = _component("github", "etcd-io/etcd", f"v{installed.version}", kind=ComponentType.APPLICATION)
    return etcd, [_component("golang", name, version) for name, version in modules.items()]


def parse_go_modules(output: str) -> dict[str, str]:
    first, *lines = output.splitlines()
    modules = {"stdlib": first.rpartition(": go")[2].split()[0]}
    previous_module = ""
    for line in lines:
        directive, name, *rest = line.strip("\t").split("\t")
        if directive not in ("mod", "dep", "=>") or not rest:
            continue
        if directive == "=>":
            modules.pop(previous_module, None)
        if rest[0] != "(devel)":  # The main module has no release version.
            modules[name] = rest[0]
            previous_module = name
    return modules


def _component(package_type: str, name: str, version: str, *, kind: ComponentType = ComponentType.LIBRARY) -> Component:
    namespace, _, base_name = name.rpartition("/")
    purl = PackageURL(type=package_type, namespace=namespace or None, name=base_name, version=version)
    display_name = base_name if kind is ComponentType.APPLICATION else name
    return Component(name=display_name, version=version, type=kind, purl=purl, bom_ref=str(purl))
