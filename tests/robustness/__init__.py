"""A black-box test of recoveries from random disasters on real etcd. See README.md."""
