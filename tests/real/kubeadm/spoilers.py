"""The ways in which people and time spoil a kubeadm node before they run etcd-dr.

`source` names the public guide or bug report that describes the state, if there is one.
"""

from __future__ import annotations

from dataclasses import dataclass

from real.kubeadm.disasters import ALL_CERTIFICATES

_MANIFESTS = "/etc/kubernetes/manifests"
_ETCD = f"{_MANIFESTS}/etcd.yaml"
_API_SERVER = f"{_MANIFESTS}/kube-apiserver.yaml"
_ONEUPTIME = "oneuptime.com/blog/post/2026-02-09-restore-etcd-snapshot-cluster-state/view"
_COURSE = "github.com/mmumshad/certified-kubernetes-administrator-course-answers, etcd-backup-and-restore.md"

FUNCTIONS = f"""\
etcd_container() {{ crictl ps -q --name '^etcd$'; }}
etcd_stops() {{ until [ -z "$(etcd_container)" ]; do sleep 0.5; done; }}
etcd_runs() {{ until [ -n "$(etcd_container)" ]; do sleep 0.5; done; }}
stop_etcd() {{ mv {_ETCD} /root/; etcd_stops; }}
start_etcd() {{ mv /root/etcd.yaml {_ETCD}; }}
# The kubelet loads any file in the manifests directory, including the temporary file of `sed -i`.
edit() {{ sed "$2" "$1" > /root/edited; old=$(etcd_container); mv /root/edited "$1"; }}
etcd_is_replaced() {{ while [ "$(etcd_container)" = "$old" ]; do sleep 0.5; done; }}
serves() {{ until kubectl --kubeconfig /etc/kubernetes/admin.conf get --raw /readyz; do sleep 1; done; }}
# The kubelet replaces the pod with that of the copy.
copy() {{ old=$(crictl ps -q --name "^$1\\$"); cp {_MANIFESTS}/$1.yaml {_MANIFESTS}/$1.yaml.bak
  while [ "$(crictl ps -q --name "^$1\\$")" = "$old" ]; do sleep 0.5; done; serves; }}
# While its API server hangs without etcd, the kubelet can take minutes to start a pod.
wake_kubelet() {{ crictl ps -q --name '^kube-apiserver$' | xargs -r crictl stop -t 1; systemctl restart kubelet; }}
fails() {{ etcd_stops; wake_kubelet; until crictl logs "$(crictl ps -a -q --name "^$1\\$" | head -n 1)" 2>&1 | grep -c "$2"; do sleep 1; done; }}
download() {{ etcd-dr snapshot download "$SNAPSHOT" $FLAGS --to /root/manual.db; }}
etcdutl() {{ "$(find /usr/local/ /opt /root -name etcdutl -type f | head -n 1)" "$@"; }}
"""
"""The shell functions that the scripts can use. SNAPSHOT and FLAGS specify the snapshot, the store and the key."""


@dataclass(frozen=True)
class Spoiler:
    """A change to a healthy node.

    Attributes:
        expires: Patterns for the files whose certificates expire before the script runs.
        refusal: Text that both the dry run and the restore must print when they refuse. Empty if they must succeed.
        undo: Commands that make the node healthy again. After a refusal, /etc/kubernetes is also copied back.
        is_cured_by_advice: Whether a recovery succeeds after the commands that the refusal prints.
    """

    name: str
    script: str = ""
    expires: tuple[str, ...] = ()
    refusal: str = ""
    undo: str = ""
    flags: str = ""
    is_cured_by_advice: bool = False
    source: str = ""


SPOILERS = (
    Spoiler(
        "tar is missing",
        "mount --bind /dev/null /usr/bin/tar",
        refusal="missing or cannot run: tar",
        undo="umount /usr/bin/tar",
    ),
    Spoiler(
        "manifests directory is read-only",
        f"mount --bind -o ro {_MANIFESTS} {_MANIFESTS}",
        refusal=f"cannot write to {_MANIFESTS}",
        undo=f"umount {_MANIFESTS}",
    ),
    Spoiler(
        "a year has passed and somebody has tried a repair",
        f"cp {_ETCD} {_ETCD}.bak; systemctl stop kubelet; crictl stop $(etcd_container); rm -r /var/lib/etcd/member",
        expires=ALL_CERTIFICATES,
    ),
    Spoiler("copy of the etcd manifest", "copy etcd"),
    Spoiler("peer certificate has expired", expires=("etc/kubernetes/pki/etcd/peer.crt",)),
    Spoiler("API server certificates have expired", expires=("etc/kubernetes/pki/apiserver*.crt",)),
    Spoiler("kubelet is stopped", "systemctl stop kubelet"),
    Spoiler(
        "kubelet is masked",
        "systemctl stop kubelet; systemctl mask --runtime kubelet; mv /etc/systemd/system/kubelet.service /root/ || :; "
        "systemctl daemon-reload",
        refusal="the kubelet is not running",
        undo="systemctl unmask --runtime kubelet; mv /root/kubelet.service /etc/systemd/system/ || :; "
        "systemctl daemon-reload",
    ),
    Spoiler(
        "data directory is read-only",
        "mount --bind -o ro /var/lib/etcd /var/lib/etcd",
        refusal="cannot write to /var/lib/etcd",
        undo="umount /var/lib/etcd",
    ),
    Spoiler(
        "manifests were moved away",
        f"mkdir -p /root/stopped; mv {_ETCD} {_API_SERVER} /root/stopped/; etcd_stops",
        refusal="/root/stopped/etcd.yaml",
        is_cured_by_advice=True,
        source="randomwrites.com/operations/16-Etcd-Disaster-Recovery",
    ),
    Spoiler(
        "manifests directory was renamed",
        f"mv {_MANIFESTS} {_MANIFESTS}.backup; etcd_stops",
        refusal=f"{_MANIFESTS}.backup/etcd.yaml",
        is_cured_by_advice=True,
        undo=f"rm -rf {_MANIFESTS}.backup",
        source=_ONEUPTIME,
    ),
    Spoiler(
        "data directory was renamed",
        "stop_etcd; mv /var/lib/etcd /var/lib/etcd.backup; start_etcd; etcd_runs",
        undo="rm -rf /var/lib/etcd.backup",
        source=_ONEUPTIME,
    ),
    Spoiler(
        "data belongs to another user", "chown -R 998:998 /var/lib/etcd; chmod 700 /var/lib/etcd", source=_ONEUPTIME
    ),
    Spoiler(
        "copy of the API server manifest",
        "copy kube-apiserver",
        source="kubernetes/kubernetes#55596",
    ),
    Spoiler(
        "etcd manifest was renamed in place",
        f"mv {_ETCD} {_ETCD}.bak",
        refusal=f"{_ETCD}.bak",
        source="jishuzhan.net/article/1997473018415742978",
    ),
    Spoiler(
        "volume points to a manual restore",
        "download; etcdutl snapshot restore /root/manual.db --data-dir /var/lib/etcd-from-backup; "
        f"edit {_ETCD} 's|path: /var/lib/etcd$|path: /var/lib/etcd-from-backup|'; etcd_is_replaced; etcd_runs",
        undo="stop_etcd; rm -r /var/lib/etcd; mv /var/lib/etcd-from-backup /var/lib/etcd; "
        "sed -i 's|/var/lib/etcd-from-backup|/var/lib/etcd|' /root/etcd.yaml; start_etcd",
        flags="--allow-cluster-mismatch",
        source=_COURSE,
    ),
    Spoiler(
        "manual restore without the member flags",
        "download; stop_etcd; rm -r /var/lib/etcd; etcdutl snapshot restore /root/manual.db --data-dir /var/lib/etcd; "
        "start_etcd; etcd_runs",
        flags="--allow-cluster-mismatch",
        source="gist.github.com/velotiotech/53c5dd7737853b69fcc6e2888f72274a",
    ),
    Spoiler(
        "manual restore into a subdirectory",
        "download; stop_etcd; rm -r /var/lib/etcd/member; "
        "etcdutl snapshot restore /root/manual.db --data-dir /var/lib/etcd/default.etcd; start_etcd; etcd_runs",
        undo="rm -rf /var/lib/etcd/default.etcd",
        source="etcd-io/etcd#11618",
    ),
    Spoiler(
        "data directory is not in a volume",
        f"edit {_ETCD} 's|--data-dir=/var/lib/etcd$|--data-dir=/var/lib/etcd-restored|'; etcd_is_replaced",
        refusal="/var/lib/etcd-restored",
        source="etcd-io/website#788",
    ),
    Spoiler(
        "force-new-cluster was left in the manifest",
        f"edit {_ETCD} 's|^    - etcd$|&\\n    - --force-new-cluster|'; etcd_is_replaced; etcd_runs",
        refusal="--force-new-cluster",
        source="wbhegedus.me/recovering-from-an-etcd-failure",
    ),
    Spoiler(
        "etcd has an unknown flag",
        f"edit {_ETCD} 's|^    - etcd$|&\\n    - --no-such-flag=true|'; fails etcd no-such-flag; "
        "mv /var/lib/etcd/member /root/",
        refusal="a flag is invalid",
        undo="mv /root/member /var/lib/etcd/",
        source="aws/eks-anywhere#10820",
    ),
    Spoiler(
        "kubelet and containerd are stopped",
        "systemctl stop kubelet containerd",
        refusal="containerd",
        undo="systemctl start containerd",
        source="kubernetes/kubeadm#338",
    ),
    Spoiler(
        "peer certificate was deleted",
        "rm /etc/kubernetes/pki/etcd/peer.*",
        refusal="/etc/kubernetes/pki/etcd/peer.crt",
        source="kubernetes/kubeadm#338",
    ),
    Spoiler(
        "kubelet certificate has expired",
        expires=("var/lib/kubelet/pki/kubelet-client-2*.pem",),
        refusal="kubelet",
        source="kubernetes/website#42944",
    ),
    Spoiler(
        "image was removed",
        f"image=$(sed -n 's/^ *image: //p' {_ETCD}); ctr -n k8s.io images tag --force $image kept.invalid/etcd:1; "
        "ctr -n k8s.io images rm $image",
        refusal="cannot pull",
        undo=f"ctr -n k8s.io images tag --force kept.invalid/etcd:1 $(sed -n 's/^ *image: //p' {_ETCD})",
        source="kubernetes/kubernetes#61815",
    ),
    Spoiler(
        "another program has the peer port",
        "stop_etcd; systemd-run --unit=squatter /usr/sbin/sshd -D -p 2380 -o PidFile=none; sleep 1; start_etcd; "
        "fails etcd 'address already in use'; mv /var/lib/etcd/member /root/",
        refusal="2380",
        undo="mv /root/member /var/lib/etcd/; systemctl stop squatter",
        source="rancher/rke2#3387",
    ),
    Spoiler(
        "disk is full",
        "mount -t tmpfs -o size=512m full /mnt; cp -a /var/lib/etcd /mnt/; mount --bind /mnt/etcd /var/lib/etcd; "
        "dd if=/dev/zero of=/mnt/other bs=1M || :",
        refusal="disk",
        undo="umount /var/lib/etcd /mnt",
        source="Azure/acs-engine#382",
    ),
    Spoiler(
        "etcd CA was generated again",
        "rm /etc/kubernetes/pki/etcd/ca.*; kubeadm init phase certs etcd-ca",
        refusal="ca.crt",
        source="kubernetes/kubeadm#2015",
    ),
    Spoiler(
        "data directory is a new disk",
        "stop_etcd; mount -t tmpfs -o size=2g,mode=700 new /var/lib/etcd; mkdir /var/lib/etcd/lost+found; start_etcd; "
        "etcd_runs",
        source="kubernetes/kubeadm#2127",
    ),
)
