"""The registry of the step types that a stored plan can contain."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

from etcd_dr.domain.kubeadm.steps import KubeadmStep
from etcd_dr.domain.pods.steps import PodStep
from etcd_dr.domain.recovery.steps import CommonStep
from etcd_dr.domain.talos.steps import TalosStep

Step = Annotated[CommonStep | KubeadmStep | PodStep | TalosStep, Field(discriminator="kind")]
