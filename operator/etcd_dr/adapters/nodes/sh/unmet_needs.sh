# shellcheck shell=sh
# Prints the programs that cannot run, the directories that are not writable, and the images that cannot be pulled.
# Arguments: program=NAME, directory=PATH or image=NAME, each any number of times.

can_run() {
  if ! command -v "$1" > /dev/null 2>&1; then return 1; fi
  if [ "$1" = tar ]; then
    [ "$(tar -c -f - --no-recursion -C / dev/null | tar -t -f -)" = dev/null ]
    return
  fi
  # BusyBox rejects this option, so only the statuses for a program that could not be started count.
  "$1" --version < /dev/null > /dev/null
  case $? in 126 | 127) return 1 ;; esac
}

existing_ancestor() {
  path=$1
  while [ ! -e "$path" ] && [ -n "${path%/*}" ]; do path=${path%/*}; done
  if [ -e "$path" ]; then printf '%s\n' "$path"; else echo /; fi
}

# Without a responding container runtime, nothing is known about the image.
is_unavailable() {
  if ! command -v crictl > /dev/null 2>&1 || bounded crictl inspecti -q "$1" > /dev/null; then return 1; fi
  bounded crictl images -q > /dev/null && ! bounded crictl pull "$1" > /dev/null
}

for need in "$@"; do
  name=${need#*=}
  case $need in
    program=*)
      if ! can_run "$name"; then section program; printf '%s\n' "$name"; fi
      ;;
    directory=*)
      name=$(existing_ancestor "$name")
      if [ ! -w "$name" ]; then section directory; printf '%s\n' "$name"; fi
      ;;
    image=*)
      if is_unavailable "$name"; then section image; printf '%s\n' "$name"; fi
      ;;
  esac
done 2> /dev/null
