# shellcheck shell=sh
# Defines `relay SOCKET`, which connects standard input and output to a Unix socket. @NAME is an abstract socket.
# ssh cannot forward the socket, because only root may open it. No single program exists on all distributions.

relay_with_socat() {
  case $1 in
    @*) socat -t 0 - "ABSTRACT-CONNECT:${1#@}" ;;
    *) socat -t 0 - "UNIX-CONNECT:$1" ;;
  esac
}

relay_with_python3() {
  python3 -c '
import os, re, select, socket, sys
peer = socket.socket(socket.AF_UNIX)
peer.connect(re.sub("^@", chr(0), sys.argv[1]))
while True:
    source = select.select([0, peer.fileno()], [], [])[0][0]
    data = os.read(source, 4096)
    if not data:
        break
    os.write(1, data) if source else peer.sendall(data)
' "$1"
}

relay_with_perl() {
  perl -MSocket -MIO::Select -e '
my $path = $ARGV[0] =~ s/^@/chr(0)/er;
socket(my $peer, AF_UNIX, SOCK_STREAM, 0);
connect($peer, pack("S", AF_UNIX) . $path) or exit 1;
my $select = IO::Select->new(*STDIN, $peer);
while (my ($source) = $select->can_read) {
  sysread($source, my $data, 4096) or last;
  syswrite(fileno($source) ? *STDOUT : $peer, $data);
}' "$1"
}

relay() {
  for program in socat python3 perl; do
    if command -v "$program" > /dev/null 2>&1; then
      "relay_with_$program" "$1"
      return
    fi
  done
  echo "socat, python3 or perl"
  exit 12
}
