# shellcheck shell=sh
# Prints the status of each file, the certificates in it, and the listening processes. Private keys are never printed.
# Arguments: FILE...

for file in "$@"; do
  section "file:$file"
  seen "$file"
  case $file in *.key | *-key.pem) continue ;; esac
  if [ -f "$file" ]; then
    section "certificate:$file"
    head -c 65536 -- "$file" | sed -n '/-BEGIN CERTIFICATE-/,/-END CERTIFICATE-/p'
  fi
done
asked holders ss -Hltnp
