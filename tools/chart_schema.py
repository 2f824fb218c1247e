"""Generate charts/etcd-dr/values.schema.json: `python -m tools.chart_schema`.

The schema for `config` is derived from the configuration model, so Helm rejects unknown keys before it installs
anything.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from copy import deepcopy
from dataclasses import fields
from pathlib import Path
from typing import Any, get_args, get_origin

from pydantic import ValidationError

from etcd_dr.config.cluster import HealthSection
from etcd_dr.config.fields import Section
from etcd_dr.config.model import Config
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.renamed import HELM_VALUES, SETTINGS

SCHEMA = Path(__file__).resolve().parents[1] / "charts" / "etcd-dr" / "values.schema.json"

_STRING: dict[str, Any] = {"type": "string"}
_STRING_MAP: dict[str, Any] = {"type": "object", "additionalProperties": {"type": "string"}}
_BOOL: dict[str, Any] = {"type": "boolean"}
_LIST: dict[str, Any] = {"type": "array"}
_MAP: dict[str, Any] = {"type": "object"}
_COUNT: dict[str, Any] = {"type": "integer", "minimum": 1}
_NUMBER: dict[str, Any] = {"type": "number", "exclusiveMinimum": 0}


def _section(**fields: dict[str, Any]) -> dict[str, Any]:
    return {"type": "object", "additionalProperties": False, "properties": fields}


_FOREIGN_VALUE_NAMES = {
    "args": "config, which contains all operator settings",
    "containerSecurityContext": "securityContext",
    "extraArgs": "config, which contains all operator settings",
    "extraEnvFrom": "envFrom",
    "extraEnvVars": "env",
    "ingress": "statusPage.ingress",
    "installCRDs": "crds.enabled",
    "persistence": "extraVolumes and extraVolumeMounts",
    "replicaCount": "replicas",
    "serviceAccountName": "serviceAccount.name with serviceAccount.create: false",
    "serviceMonitor": "metrics.serviceMonitor",
    "updateStrategy": "strategy",
    "volumeMounts": "extraVolumeMounts",
    "volumes": "extraVolumes",
}
"""Value names that are common in other charts, mapped to their equivalents in this chart."""


def _foreign_value(replacement: str) -> dict[str, Any]:
    """Return a rule that accepts only an empty value. Its error names the replacement (see `_explain_unknown_keys`)."""
    return {
        "if": {"not": {"enum": [None, False, 0, "", [], {}]}},
        "then": {"const": f"removed, because this chart does not support it; use {replacement}"},
    }


_PORT: dict[str, Any] = {"type": "integer", "minimum": 1, "maximum": 65535}
_NAMES: dict[str, Any] = {"type": "array", "items": {"type": "string", "pattern": "^([a-z0-9-]+/)?[a-z0-9.-]+$"}}
_SUBJECT = _section(
    kind={"enum": ["User", "Group", "ServiceAccount"]},
    name={"type": "string", "minLength": 1},
    namespace=_STRING,
    apiGroup=_STRING,
) | {"required": ["kind", "name"]}
_MONITOR = _section(
    enabled=_BOOL,
    namespace=_STRING,
    interval=_STRING,
    scrapeTimeout=_STRING,
    labels=_STRING_MAP,
    relabelings=_LIST,
    metricRelabelings=_LIST,
    honorLabels=_BOOL,
)
_STORE_CA = _section(
    secretName=_STRING,
    existingSecret=_STRING,
    configMapName=_STRING,
    key={"type": "string", "pattern": "^[-._a-zA-Z0-9]+$"},
)
# Helm removes a null value only if values.yaml has a default for it.
_NULLABLE = {"type": ["object", "null"]}
_STORE_ENTRY = _section(secretName=_STRING, existingSecret=_STRING, ca=_STORE_CA | _NULLABLE) | _NULLABLE
VALUES = _section(
    image=_section(
        registry=_STRING,
        repository={"type": "string", "minLength": 1},
        # YAML parses a tag such as 12 as a number. _checks.tpl rejects decimals, because 1.10 would become 1.1.
        tag={"type": ["string", "number"]},
        digest={"type": "string", "pattern": "^(sha256:[0-9a-f]{64})?$"},
        pullPolicy={"enum": ["Always", "IfNotPresent", "Never"]},
    ),
    imagePullSecrets={"type": "array", "items": {"type": ["string", "object"]}},
    nameOverride=_STRING,
    fullnameOverride=_STRING,
    commonLabels=_STRING_MAP,
    checkBeforeUpgrade=_BOOL,
    immutableConfig=_BOOL,
    kubeadm=_BOOL,
    kubeadmHostPaths={"type": "array", "items": {"type": "string", "pattern": "^/[^/]"}},
    etcdCertificates=_section(
        secretName=_STRING, existingSecret=_STRING, hostPath={"type": "string", "pattern": "^(/.*)?$"}
    ),
    storeCredentials=_section(
        secretName=_STRING, existingSecret=_STRING, stores={"type": "object", "additionalProperties": _STORE_ENTRY}
    ),
    signing=_section(
        create=_BOOL, secretName=_STRING, existingSecret=_STRING, nodes={"type": "array", "items": {"type": "string"}}
    ),
    talos=_section(
        serviceAccount=_BOOL,
        # The pod only reads, so os:admin and os:operator are not allowed.
        roles={"type": "array", "minItems": 1, "items": {"enum": ["os:etcd:backup", "os:reader"]}},
    ),
    # The default is null, because Helm warns if a value is a map and its default is a list, or the reverse.
    env={"type": ["array", "object", "null"]},
    extraEnv={"type": ["array", "object"]},
    envFrom=_LIST,
    extraVolumes=_LIST,
    extraVolumeMounts=_LIST,
    scratch=_section(sizeLimit=_STRING, medium={"enum": ["", "Memory"]}),
    crds=_section(enabled=_BOOL),
    rbac=_section(create=_BOOL, aggregate=_BOOL),
    statefulSets=_section(secrets=_NAMES, configMaps=_NAMES, readVolumes=_BOOL),
    recovery=_section(
        enabled=_BOOL,
        bind=_BOOL,
        approvers={"type": "array", "items": _SUBJECT},
        identitySecretName=_STRING,
        volume=_section(
            size={"type": "string", "minLength": 1},
            storageClassName=_STRING,
            accessMode={"enum": ["ReadWriteOnce", "ReadWriteMany"]},
            existingClaim=_STRING,
        ),
    ),
    serviceAccount=_section(create=_BOOL, name=_STRING, annotations=_STRING_MAP),
    replicas={"anyOf": [{"const": "auto"}, {"type": "integer", "minimum": 1, "maximum": 9}]},
    podAntiAffinityPreset={"enum": ["preferred", "required"]},
    strategy=_section(type={"enum": ["RollingUpdate", "Recreate"]}, rollingUpdate=_MAP),
    podDisruptionBudget=_section(enabled={"enum": ["auto", True, False]}),
    podAnnotations=_STRING_MAP,
    podLabels=_STRING_MAP,
    priorityClassName=_STRING,
    terminationGracePeriodSeconds=_COUNT,
    onControlPlane=_BOOL,
    nodeSelector=_STRING_MAP,
    tolerations=_LIST,
    affinity=_MAP,
    topologySpreadConstraints=_LIST,
    setUserAndGroup=_BOOL,
    podSecurityContext=_MAP,
    securityContext=_MAP,
    hostNetwork=_BOOL,
    resources=_section(requests=_MAP, limits=_MAP),
    service=_section(
        port=_PORT,
        ipFamilyPolicy={"enum": ["", "SingleStack", "PreferDualStack", "RequireDualStack"]},
        annotations=_STRING_MAP,
    ),
    statusPage=_section(
        port=_PORT,
        secretName=_STRING,
        existingSecret=_STRING,
        ingress=_section(
            enabled=_BOOL, className=_STRING, host=_STRING, annotations=_STRING_MAP, tlsSecretName=_STRING
        ),
    ),
    networkPolicy=_section(enabled=_BOOL, metricsFrom=_LIST, statusPageFrom=_LIST, egress=_LIST),
    metrics=_section(
        serviceMonitor=_MONITOR,
        podMonitor=_MONITOR,
        prometheusRule=_section(
            enabled=_BOOL,
            namespace=_STRING,
            labels=_STRING_MAP,
            additionalRuleLabels=_STRING_MAP,
            disabled={"type": "object", "additionalProperties": _BOOL},
            runbookUrl=_STRING,
            staleIntervals=_NUMBER,
            certificateWarningDays=_NUMBER,
            certificateCriticalDays=_NUMBER,
            drillDays=_NUMBER,
            firstSnapshotMinutes=_COUNT,
            minRestorePoints=_COUNT,
            sizeAnomalyRatio=_NUMBER,
            sizeAnomalyMinKeys=_COUNT,
            storeWarningMinutes=_COUNT,
            storeCriticalMinutes=_COUNT,
            revisionLag=_COUNT,
            databaseFullRatio=_NUMBER,
            recoveryFailedMinutes=_COUNT,
            recoveryStuckMinutes=_COUNT,
            healthCheckStaleMinutes=_COUNT,
        ),
    ),
    grafana=_section(
        dashboards=_section(enabled=_BOOL, namespace=_STRING, labels=_STRING_MAP, annotations=_STRING_MAP)
    ),
    # For the `condition` and `tags` of a parent chart. The templates ignore both. `enabled` must have no default in
    # values.yaml, because a condition that is set overrides the parent's tags.
    enabled={"type": ["boolean", "null"]},
    tags={"type": ["object", "null"]},
    # Helm adds this key automatically.
    **{"global": {"type": ["object", "null"]}},
    **{name: _foreign_value(replacement) for name, replacement in _FOREIGN_VALUE_NAMES.items()},
)


_THRESHOLDS = sorted(field.name for field in fields(Thresholds))


def schema_text() -> str:
    config = _simplify(Config.model_json_schema(ref_template="#/$defs/{model}"))
    definitions = config.pop("$defs")
    for section in sections():
        properties = (config if section is Config else definitions[section.__name__])["properties"]
        for name in filter(lambda name: _accepts_single_string(section, name), properties):
            properties[name]["type"] = ["array", "string"]
        for name in filter(lambda name: _accepts_single_mapping(section, name), properties):
            properties[name] |= {
                "type": ["array", "object"],
                "if": {"type": "object"},
                "then": properties[name]["items"],
            }
    thresholds = definitions[HealthSection.__name__]["properties"]["thresholds"]
    thresholds |= _section(**dict.fromkeys(_THRESHOLDS, thresholds["additionalProperties"]))
    values = deepcopy(VALUES)
    for path, names in HELM_VALUES.items():
        properties = _properties_at(values, path, definitions)
        properties |= {name: _allow_null(properties[name]) for name in names.values()}
        _add_former_names(properties, names)
    for path, names in SETTINGS.items():
        _add_former_names(_properties_at(config, path, definitions), names)
    schema = {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        **values,
        "properties": {**values["properties"], "config": config},
        "$defs": definitions,
    }
    return json.dumps(_explain_unknown_keys(schema), indent=2, ensure_ascii=False) + "\n"


def _properties_at(schema: dict[str, Any], path: str, definitions: Mapping[str, Any]) -> dict[str, Any]:
    """Return the schemas of the keys of the section at a path such as `clusters[].snapshot`."""
    for name in filter(None, path.replace("[]", "").split(".")):
        schema = schema["properties"][name]
        schema = schema.get("then", schema.get("items", schema))
        if "$ref" in schema:
            schema = definitions[schema["$ref"].rpartition("/")[2]]
    properties: dict[str, Any] = schema["properties"]
    return properties


def _add_former_names(properties: dict[str, Any], names: Mapping[str, str]) -> None:
    properties |= {former: {**properties[current], "deprecated": True} for former, current in names.items()}


def _allow_null(schema: Mapping[str, Any]) -> dict[str, Any]:
    """Accept null for a value and all its keys. Helm does not remove it, because the default is not in values.yaml."""
    nullable = dict(schema)
    if "type" in schema:
        nullable["type"] = [schema["type"], "null"]
    if "enum" in schema:
        nullable["enum"] = [*schema["enum"], None]
    if "properties" in schema:
        nullable["properties"] = {name: _allow_null(nested) for name, nested in schema["properties"].items()}
    return nullable


def _explain_unknown_keys(schema: Any) -> Any:
    """Return a copy of the schema in which the error for an unknown key lists the valid keys.

    JSON Schema does not support custom messages. Each `additionalProperties: false` is therefore replaced with a
    `const` rule that contains the message, because Helm prints the key's path followed by "value must be CONSTANT".

    The alternatives do not work. With `propertyNames`, Helm 4 prints the wrong path, and a check in a template would
    not make `helm lint` fail.
    """
    if isinstance(schema, list):
        return [_explain_unknown_keys(entry) for entry in schema]
    if not isinstance(schema, dict):
        return schema
    explained = {keyword: _explain_unknown_keys(value) for keyword, value in schema.items()}
    if schema.get("additionalProperties") is False:
        foreign_keys = {key for key in _FOREIGN_VALUE_NAMES if "if" in schema["properties"].get(key, {})}
        former_keys = {key for key, nested in schema["properties"].items() if nested.get("deprecated")}
        valid_keys = ", ".join(sorted(schema["properties"].keys() - foreign_keys - former_keys))
        explained["additionalProperties"] = {
            "const": f"removed or renamed, because its key is unknown. Valid keys: {valid_keys}"
        }
    return explained


def sections(section: type[Section] = Config) -> Iterator[type[Section]]:
    yield section
    for field in section.model_fields.values():
        if nested := find_section_type(field.annotation):
            yield from sections(nested)


def find_section_type(annotation: object) -> type[Section] | None:
    if isinstance(annotation, type) and issubclass(annotation, Section):
        return annotation
    return next((section for argument in get_args(annotation) if (section := find_section_type(argument))), None)


def _accepts_single_string(section: type[Section], field: str) -> bool:
    return find_section_type(section.model_fields[field].annotation) is None and _accepts_as_list(
        section, field, "text"
    )


def _accepts_single_mapping(section: type[Section], field: str) -> bool:
    contains_sections = find_section_type(section.model_fields[field].annotation) is not None
    return contains_sections and _accepts_as_list(section, field, {"name": "text"})


def _accepts_as_list(section: type[Section], field: str, value: object) -> bool:
    if get_origin(section.model_fields[field].annotation) is not tuple:
        return False
    try:
        section.model_validate({field: value})
    except ValidationError as error:
        return not any(detail["loc"] == (field,) and detail["type"] == "tuple_type" for detail in error.errors())
    return True


def _simplify(schema: Any) -> Any:
    """Return the schema without titles, defaults and formats.

    Helm does not use titles or defaults, and the standard formats differ from the syntax that etcd-dr accepts.
    """
    if isinstance(schema, dict):
        dropped = ("title", "default", "format") if "properties" not in schema else ("default", "format")
        simplified = {
            key: _simplify(value) for key, value in schema.items() if key not in dropped or isinstance(value, dict)
        }
        if isinstance(schema.get("title"), str):
            simplified.pop("title", None)
        return _simplify_nullable(simplified)
    return [_simplify(entry) for entry in schema] if isinstance(schema, list) else schema


def _simplify_nullable(schema: dict[str, Any]) -> dict[str, Any]:
    """Replace `anyOf: [X, null]` with an equivalent schema that does not use `anyOf`.

    With `anyOf`, Helm reports two errors for an invalid value: the actual error, and a misleading error that the value
    is not null.
    """
    match schema:
        case {"anyOf": [{"$ref": _} as other, {"type": "null"}]}:
            replacement: dict[str, Any] = {"if": {"not": {"type": "null"}}, "then": other}
        case {"anyOf": [{"type": str(kind)} as other, {"type": "null"}]}:
            replacement = {
                **other,
                "type": [kind, "null"],
                **({"enum": [*other["enum"], None]} if "enum" in other else {}),
            }
        case _:
            return schema
    return {**{key: value for key, value in schema.items() if key != "anyOf"}, **replacement}


if __name__ == "__main__":
    SCHEMA.write_text(schema_text(), encoding="utf-8")
