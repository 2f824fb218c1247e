# shellcheck shell=sh
# Prints the static pod manifests, the given files, the copies that `kubeadm upgrade` has saved, and the version of the
# kubelet that the next restart runs.
# Arguments: MANIFESTS_DIR FILE...

manifests_dir=$1
shift

for file in "$manifests_dir"/* "$@"; do
  if [ -f "$file" ]; then
    section "file:$file"
    head -c 262144 -- "$file"
  fi
done

# kubeadm renames a manifest, so only the directory has the time of the upgrade.
backups=${manifests_dir%/*}/tmp
for file in "$backups"/kubeadm-backup-manifests-*/*.yaml "$backups"/kubeadm-kubelet-config*/config.yaml; do
  if [ -f "$file" ]; then
    section "backup:$(stat -c %Y -- "${file%/*}") $file"
    head -c 262144 -- "$file"
  fi
done

section kubelet
program=$(bounded systemctl show -p ExecStart kubelet.service 2> /dev/null |
  sed -n 's|.* path=\([^ ]*/kubelet\) .*|\1|p')
bounded "${program:-kubelet}" --version 2> /dev/null
