"""Loads etcd-dr in the fork server, because imports would otherwise take most of the CPU time of each command."""

from __future__ import annotations

import gc
import importlib
import os
import pkgutil

import pydantic

import etcd_dr

# The fork server must have no threads.
os.environ["OPENBLAS_NUM_THREADS"] = "1"
os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"

_UNUSED = ("__main__", "azure", "gcs", "s3", "talos", "kubernetes")

for _module in pkgutil.walk_packages(etcd_dr.__path__, "etcd_dr."):
    if not any(word in _module.name for word in _UNUSED):
        importlib.import_module(_module.name)


def _build_schemas(model: type[pydantic.BaseModel]) -> None:
    for subclass in model.__subclasses__():
        subclass.model_rebuild(raise_errors=False)
        _build_schemas(subclass)


_build_schemas(pydantic.BaseModel)
gc.freeze()
