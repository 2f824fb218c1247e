"""Entry point for `python -m etcd_dr.cli`."""

from etcd_dr.cli import main

main()
