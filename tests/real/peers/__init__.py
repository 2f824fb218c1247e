"""Servers and clients that tests run on loopback, such as S3 servers, a fault-injecting proxy and a load generator.

Each class starts and stops one service, and the fixture modules provide them to tests. Child processes exit with the
test process, even if it is killed (see `etcd_dr.adapters.programs`).
"""
