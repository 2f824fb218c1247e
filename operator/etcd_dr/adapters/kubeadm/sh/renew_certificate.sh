# shellcheck shell=sh
# Renews one certificate with kubeadm, after it has copied the old files to the backup directory.
# Arguments: BACKUP_DIR NAME FILE

backup=$1/$2
name=$2
file=$3

if [ ! -d "$backup" ]; then
  mkdir -p -- "$backup.part"
  cp -p -- "$file" "$backup.part/"
  if [ -f "${file%.crt}.key" ]; then cp -p -- "${file%.crt}.key" "$backup.part/"; fi
  mv -- "$backup.part" "$backup"
fi

# With a usable kubeconfig, kubeadm would first wait for an API server that is probably down.
umask 022
if ! output=$(kubeadm certs renew "$name" --kubeconfig "$backup/none" 2>&1 < /dev/null); then
  printf '%s\n' "$output" | grep -v -e '--v=5' >&2
  exit 1
fi
