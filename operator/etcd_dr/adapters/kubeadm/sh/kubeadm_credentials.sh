# shellcheck shell=sh
# Prints the CA keys with which kubeadm can renew certificates, and the certificates that no flag refers to.
# Private keys are never printed.
# Arguments: CERTIFICATES_DIR KUBECONFIG...

certificates_dir=$1
shift

print_certificates() { sed -n '/-BEGIN CERTIFICATE-/,/-END CERTIFICATE-/p' "$1"; }

section signing_keys
if command -v kubeadm > /dev/null 2>&1; then
  for key in "$certificates_dir"/*ca.key "$certificates_dir"/etcd/ca.key; do
    if [ -s "$key" ]; then
      printf '%s\n' "$key"
      readlink -f -- "$key"
    fi
  done
fi

client=$certificates_dir/etcd/healthcheck-client.crt
if [ -f "$client" ]; then
  section "referenced:$client"
  print_certificates "$client"
fi

for kubeconfig in "$@"; do
  if [ ! -f "$kubeconfig" ]; then continue; fi
  section "embedded:$kubeconfig"
  sed -n 's/^ *client-certificate-data: *//p' "$kubeconfig" | head -n 1
  certificate=$(sed -n 's/^ *client-certificate: *//p' "$kubeconfig" | head -n 1)
  if [ -f "$certificate" ]; then
    section "referenced:$kubeconfig"
    print_certificates "$certificate"
  fi
done
