# shellcheck shell=sh
# Prints the last lines of the newest log of kube-apiserver that report an invalid command line.

newest=
for file in /var/log/pods/kube-system_kube-apiserver-*/kube-apiserver/*.log; do
  if [ -f "$file" ] && { [ -z "$newest" ] || [ "$(stat -c %Y -- "$file")" -gt "$(stat -c %Y -- "$newest")" ]; }; then
    newest=$file
  fi
done
section api_server_errors
if [ -n "$newest" ]; then
  tail -n 20 -- "$newest" | grep -E 'Error: (unknown (shorthand )?flag|invalid argument|flag needs an argument)'
fi
