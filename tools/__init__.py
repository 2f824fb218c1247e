"""Development tools that download test dependencies, generate files and build releases.

`python -m tools` installs the third-party programs for the demo and the tests in `ETCD_DR_TOOLS_DIR`, or in `.tools` in
the project root. It needs no root privileges. tools/requirements.py lists the programs and their sources.

    .tools/etcd-<version>/{etcd,etcdctl,etcdutl}     one directory per version, as reported by the binary
    .tools/bin, .tools/lib                           the other programs, and libraries that the host may lack

Slow builds are cached in `~/.cache/etcd-dr` for all clones.
"""
