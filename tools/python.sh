# Source this file to set $python to Python 3.11 or newer. It exits with an error if no such interpreter is found.

is_supported() { command -v "$1" >/dev/null 2>&1 && "$1" -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null; }

python=
for candidate in ${PYTHON:-python3 python3.15 python3.14 python3.13 python3.12 python3.11}; do
  if is_supported "$candidate"; then python=$candidate; break; fi
done
if [ -z "$python" ]; then
  echo "make: Python 3.11 or newer is required, but ${PYTHON:-python3} is older or missing." >&2
  echo "      Install it with your package manager, or specify an interpreter: make PYTHON=/path/to/python3.12" >&2
  exit 1
fi
