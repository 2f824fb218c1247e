"""The locations of systemd unit files, and the pattern that finds a reference to etcd in them."""

from __future__ import annotations

import re

UNIT_DIRECTORIES = (
    "etc/systemd/system",
    "run/systemd/system",
    "run/systemd/generator",
    "usr/local/lib/systemd/system",
    "usr/lib/systemd/system",
    "lib/systemd/system",
)
MENTIONS_ETCD = re.compile(r"etcd(?![-_]dr|ctl|utl)", re.IGNORECASE)
