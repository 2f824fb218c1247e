"""Gives a trace read-only access to the files of a node."""

from __future__ import annotations

from etcd_dr.adapters.nodes.inspection import NodeProbe
from etcd_dr.adapters.nodes.launch.values import UNKNOWN, LaunchCommand, Untraceable

_MAX_FILE_BYTES = 262144
_READ_FILE = f"""\
if [ -f "$1" ] && [ -r "$1" ] && [ "$(stat -L -c %s -- "$1")" -le {_MAX_FILE_BYTES} ]; then
  section text; echo .; cat -- "$1"; echo .
elif [ ! -e "$1" ]; then section missing
fi
"""
# Prints the path and the contents of a program if it is a script. Arguments: PROGRAM SEARCH_PATH.
_READ_SCRIPT = f"""\
program=$(PATH=$2:$PATH; command -v -- "$1") || exit 0
case $(head -c 2 -- "$program" | tr -d '\\000') in
  '#!') section path; printf '%s\\n' "$program"; section text; head -c {_MAX_FILE_BYTES} -- "$program" ;;
esac
"""
_READ_PROFILES = """\
for home in "$@"; do set -- "$@" "$home/.profile" "$home/.bash_profile" "$home/.bash_login" "$home/.bashrc"; done
for file in /etc/profile /etc/profile.d/*.sh "$@"; do
  if [ -f "$file" ]; then head -c 65536 -- "$file"; echo; fi
done
"""
_HOME_OF_USER = 'getent passwd "$1" | cut -d: -f6\n'
# systemd.exec(5), "Environment Variables Set or Propagated by the Service Manager"
_DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"


class NodeHost:
    """A `Host` that reads from a node, on behalf of `user`. `files` contains every file that was read."""

    def __init__(self, probe: NodeProbe, *, hostname: str, user: str) -> None:
        self._probe = probe
        self._user = user or "root"
        self._contents: dict[str, str | None] = {}
        self._scripts: dict[tuple[str, str], str | None] = {}
        self.hostname = hostname or UNKNOWN

    @property
    def files(self) -> dict[str, str]:
        return {path: text for path, text in self._contents.items() if text is not None}

    def read_file(self, path: str) -> str | None:
        if path not in self._contents:
            sections = self._probe.query(_READ_FILE, path)
            text = sections.text("text")
            if (text is None and sections.text("missing") is None) or UNKNOWN in (text or ""):
                raise Untraceable(f"cannot read {path}")
            self._contents[path] = text[len(".\n") : -len(".")] if text is not None else None
        return self._contents[path]

    def find_script(self, command: LaunchCommand) -> tuple[str, str] | None:
        program = command.absolute(command.words[0]) if "/" in command.words[0] else command.words[0]
        if UNKNOWN in program:
            raise Untraceable("the start command runs a program whose location cannot be determined")
        key = program, command.environment.get("PATH", UNKNOWN).replace(UNKNOWN, _DEFAULT_PATH)
        if key not in self._scripts:
            sections = self._probe.query(_READ_SCRIPT, *key)
            self._scripts[key] = sections.text("path")
            if script_path := sections.text("path"):
                self._contents[script_path] = f"{sections.text('text') or ''}\n".replace(UNKNOWN, "")
        path = self._scripts[key]
        return (path, self._contents[path] or "") if path else None

    def read_profiles(self, home: str) -> str:
        if not home or UNKNOWN in home:
            home = self._probe.output(_HOME_OF_USER, self._user).decode()
        return self._probe.output(_READ_PROFILES, home).decode()
