# shellcheck shell=sh
# Moves each file that still exists, and never overwrites a file.
# Arguments: SOURCE DESTINATION [SOURCE DESTINATION]...

while [ $# -gt 0 ]; do
  if [ -e "$1" ]; then
    if [ -e "$2" ]; then
      echo "cannot move $1, because $2 exists" >&2
      exit 1
    fi
    mkdir -p -- "${2%/*}"
    mv -- "$1" "$2"
    settle "${1%/*}" "${2%/*}"
  fi
  shift 2
done
