# shellcheck shell=sh
# Removes the pod and the files of start_kms_pod.sh after its kubelet has stopped. Arguments: DIRECTORY NAME.

for pod in $(crictl pods --quiet --namespace "^$2\$"); do crictl --timeout 30s rmp --force "$pod"; done
sort -r "$1/created" | while read -r path; do
  if [ -d "$path" ]; then rmdir -- "$path"; else rm -f -- "$path"; fi
done
rm -rf -- "/var/log/pods/$2"_* /var/log/containers/*"_$2_"*

# The kubelet mounts a volume's subPath in its own directory. Deleting through such a mount would delete the original.
mounts() { cut -d ' ' -f 2 /proc/mounts | grep "^$1/"; }
mounts "$1" | sort -r | while read -r path; do umount -l -- "$path"; done
if ! mounts "$1"; then rm -rf -- "$1"; fi
