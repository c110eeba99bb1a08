#!/bin/bash
# Real Docker, systemd and Kubernetes hosts on one Linux machine, from Debian and conda-forge packages.
#
#   export TESTBED=DIRECTORY            holds everything that this script makes
#   testbed.sh check                    lists what this machine lacks
#   testbed.sh prepare SOURCE...        installs the packages; the only step that uses the network
#   testbed.sh up control SOURCE        the host "control", which the others need. All get a copy of SOURCE
#   testbed.sh up docker                the host "docker", with the Dockerfile's base image
#   testbed.sh up systemd               the hosts "one", "two" and "three" (also NAME.example)
#   testbed.sh up kubernetes            "node1" to "node3", with the images in /shared/*.tar
#   testbed.sh on HOST COMMAND...       runs a command on a host; "control" has kubectl and helm
#   testbed.sh poweroff|poweron HOST    cuts a host's link and kills it, or boots it from its disk
#   testbed.sh down                     removes all hosts, and keeps what `prepare` made
#
# Each host has its own mount, PID, network, UTS, IPC and cgroup namespaces. Their network has no link
# to the machine's. Their cgroups are below the caller's. /sys and /proc/sys are read-only for them,
# except /proc/sys/net. /shared is one directory on all of them.
set -euo pipefail

T=$(realpath -m "${TESTBED:?set TESTBED to a directory}")
SELF=$(realpath "$0")
LAN=10.75.0 PODS=10.76 SERVICES=10.77.0
CONDA_PACKAGES=${CONDA_PACKAGES:-kubernetes-server=1.34 kubernetes-node=1.34 kubernetes-client=1.34 kubernetes-helm etcd coredns}
HOST_PACKAGES="systemd systemd-sysv dbus procps iproute2 iptables conntrack curl openssl openssh-server catatonit
    containerd runc containernetworking-plugins docker.io docker-cli docker-buildx docker-compose"
HOST_ENV=(PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/opt/tools/bin HOME=/root LANG=C.UTF-8
    KUBECONFIG=/shared/kubeconfig DOCKER_HOST=unix:///run/docker.sock container=testbed)
CONTROLLERS="cpu cpuacct cpuset memory devices freezer blkio pids"

fail() { echo "testbed: $*" >&2; exit 2; }

wait_for() { # SECONDS COMMAND...
    local end=$((SECONDS + $1))
    until "${@:2}" >/dev/null 2>&1; do
        ((SECONDS < end)) || fail "timed out: ${*:2} (logs are in $T/shared/logs, or $T/logs/hosts after down)"
        sleep 0.5
    done
}

check() {
    local name lacks=()
    [ "$(id -u)" = 0 ] || lacks+=(root)
    for name in debootstrap micromamba git ip unshare nsenter pivot_root; do
        command -v $name >/dev/null || lacks+=("the program $name")
    done
    python3 -m pip --version >/dev/null 2>&1 || lacks+=("pip for python3")
    grep -qsw overlay /proc/filesystems || lacks+=(overlayfs)
    for name in $CONTROLLERS unified; do
        [ "$(realpath -eq "/sys/fs/cgroup/$name")" = "/sys/fs/cgroup/$name" ] ||
            { lacks+=("the hybrid cgroup layout, with a separate mount at /sys/fs/cgroup/$name"); break; }
    done
    unshare --mount --net --cgroup sh -c 'ip link add type bridge && ip link add type veth' 2>/dev/null ||
        lacks+=("namespaces with bridges and veth links")
    ((${#lacks[@]} == 0)) || fail "this machine lacks:$(printf '\n  %s' "${lacks[@]}")"
}

# --- packages ---------------------------------------------------------------------------------------

private() { unshare --mount --pid --fork --kill-child --mount-proc "$@"; }

in_tree() { # TREE SCRIPT
    private sh -ec 'mount -t proc proc "$0/proc"
        exec chroot "$0" env -i PATH=/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive sh -ec "$1"' "$@"
}

# Debian 13 with Python 3.13, like python:3.13-slim. It carries the wheels and Debian packages that the
# Dockerfile and the manual install, so that their commands run unchanged without a network.
prepare_base() {
    rm -rf "$T/base"
    private debootstrap --variant=minbase --include=python3,python3-venv,ca-certificates,netbase \
        trixie "$T/base" ${DEBIAN_MIRROR:-}
    ln -s /usr/bin/python3 "$T/base/usr/local/bin/python"
    printf '#!/bin/sh\nexit 101\n' | install /dev/stdin "$T/base/usr/sbin/policy-rc.d"
    echo force-unsafe-io >"$T/base/etc/dpkg/dpkg.cfg.d/fast"
    printf '[global]\nno-index = true\nfind-links = /wheels\n' >"$T/base/etc/pip.conf"
    in_tree "$T/base" 'apt-get clean; apt-get update
        apt-get install -y --download-only --no-install-recommends curl
        mkdir /debs; cd /debs; mv /var/cache/apt/archives/*.deb .
        for deb in *.deb; do
            name=$(dpkg-deb -f "$deb" Package).deb; mv "$deb" "$name"; dpkg-deb -f "$name"
            printf "Filename: ./%s\nSize: %s\nSHA256: %s\n\n" "$name" "$(stat -c %s "$name")" \
                "$(sha256sum <"$name" | cut -c -64)"
        done >Packages'
}

prepare_host() {
    rm -rf "$T/host"
    cp -a "$T/base" "$T/host"
    in_tree "$T/host" "apt-get install -y --no-install-recommends $(echo $HOST_PACKAGES); apt-get clean
        systemctl disable docker.service docker.socket containerd.service
        systemctl mask apt-daily.timer apt-daily-upgrade.timer console-getty.service fstrim.timer
        : >/etc/machine-id; mkdir -p /shared /opt/tools /var/lib/kubelet /var/lib/containerd /var/lib/docker /volumes"
    echo "UsePAM no" >"$T/host/etc/ssh/sshd_config.d/testbed.conf"
    echo "nameserver 127.0.0.1" >"$T/host/etc/resolv.conf"
}

prepare_tools() { micromamba create --yes --quiet --prefix "$T/tools" --override-channels -c conda-forge $CONDA_PACKAGES; }

prepare_wheels() { # SOURCE...
    local source
    rm -rf "$T/wheels"
    for source; do
        python3 -m pip wheel --quiet --no-deps --wheel-dir "$T/wheels" "$(realpath "$source")"
        python3 -m pip download --quiet --python-version 3.13 --only-binary :all: --dest "$T/wheels" \
            "$(echo "$T"/wheels/folkmoot-*.whl)[fast,gateway]" hatchling
        rm "$T"/wheels/folkmoot-*.whl
    done
}

once() { [ -e "$T/$1.done" ] || { "prepare_$1"; touch "$T/$1.done"; }; }

prepare() {
    local step
    mkdir -p "$T/images"
    trap wait EXIT
    { once tools; prepare_wheels "$@"; } &
    once base
    once host
    wait $!
    for step in base host; do rm -rf "$T/$step/wheels"; cp -a "$T/wheels" "$T/$step/wheels"; done
    echo "deb [trusted=yes] file:/debs ./" >"$T/base/etc/apt/sources.list"
    tar -C "$T/base" -cf "$T/images/base.tree" --exclude './var/lib/apt/lists/*' --exclude './dev/*' \
        --exclude './usr/share/doc/*' --exclude './usr/share/locale/*' --exclude './var/cache/apt/*.bin' .
}

# --- hosts ------------------------------------------------------------------------------------------

make_cgroups() { # writes the directories of this testbed's cgroups to $T/cgroups
    local name own group
    for name in $CONTROLLERS unified; do
        own=$(awk -F: -v name="${name#unified}" '$2 == name { print $3 }' /proc/self/cgroup)
        group=/sys/fs/cgroup/$name${own%/}/testbed-$$
        mkdir "$group"
        echo "$group" >>"$T/cgroups"
        case $name in
        cpu) echo 3072 >"$group/cpu.shares" ;; # the weight of three processes
        cpuset)
            cat "$group/../cpuset.cpus" >"$group/cpuset.cpus"
            cat "$group/../cpuset.mems" >"$group/cpuset.mems"
            echo 1 >"$group/cgroup.clone_children"
            ;;
        esac
    done
}

join_cgroups() { # HOST
    local group
    while read -r group; do
        [ -d "$group/$1" ] || mkdir -p "$group/$1"
        echo "$BASHPID" >"$group/$1/cgroup.procs"
    done <"$T/cgroups"
}

remove_cgroups() { # [HOST]
    local group
    while read -r group; do
        [ ! -d "$group/${1:-}" ] || find "$group/${1:-}" -depth -type d -exec rmdir {} + || return
    done <"$T/cgroups"
}

pid_of() { # HOST; fails unless its first process still runs
    local pid begun
    read -r pid begun 2>/dev/null <"$T/hosts/$1/pid" &&
        [ "$(cut -d ' ' -f 22 "/proc/$pid/stat" 2>/dev/null)" = "$begun" ] && echo "$pid"
}

is_off() { ! pid_of "$1"; }

on() (
    pid=$(pid_of "$1") || fail "$1 is not running"
    join_cgroups "$1"
    exec nsenter --target "$pid" --mount --pid --net --uts --ipc --cgroup --root --wd \
        /usr/bin/env -i --chdir /root/folkmoot "${HOST_ENV[@]}" "${@:2}"
)

# The first process of a host: builds its file system, waits for its link, and becomes its init.
first_process() {
    local name=$1 disk=$T/hosts/$1 kind number stat item root=$T/hosts/$1/root
    read -r kind number <"$disk/kind"
    read -ra stat </proc/self/stat # still the machine's /proc, so this is the PID outside
    echo "${stat[0]} ${stat[21]}" >"$disk/pid"
    hostname "$name"
    rm -rf "$disk/work/work" # volatile, or each unmount would sync the machine's whole disk
    mount -t overlay overlay -o "volatile,lowerdir=$T/host,upperdir=$disk/upper,workdir=$disk/work" "$root"
    # Container layers are in memory, because unmounting one syncs the file system below it.
    for item in var/lib/containerd var/lib/docker; do
        mkdir -p "$T/layers/$name/$item"
        mount --bind "$T/layers/$name/$item" "$root/$item"
    done
    for item in var/lib/kubelet var/lib/docker/volumes volumes; do
        mkdir -p "$disk/$item" "$root/$item"
        mount --bind "$disk/$item" "$root/$item"
    done
    mount --bind "$T/shared" "$root/shared"
    mount --bind -o ro "$T/tools" "$root/opt/tools"
    cd "$root"
    mount -t tmpfs -o mode=755 tmpfs run
    mount -t tmpfs -o mode=755 tmpfs dev
    cp -a /dev/{null,zero,full,random,urandom,tty,fd,stdin,stdout,stderr} dev
    mkdir dev/pts dev/shm
    mount -t devpts -o newinstance,ptmxmode=666,gid=5 devpts dev/pts
    ln -s pts/ptmx dev/ptmx
    mount -t proc proc proc
    for item in sys sys/net sysrq-trigger; do [ ! -e proc/$item ] || mount --bind proc/$item proc/$item; done
    for item in sys sysrq-trigger; do [ ! -e proc/$item ] || mount -o remount,bind,ro proc/$item; done
    mount -t sysfs -o ro sysfs sys
    if [ "$kind" = systemd ]; then
        mount -t cgroup2 cgroup2 sys/fs/cgroup
    else
        mount -t tmpfs -o mode=755 tmpfs sys/fs/cgroup
        for item in $CONTROLLERS; do
            mkdir "sys/fs/cgroup/$item"
            mount -t cgroup -o "$item" cgroup "sys/fs/cgroup/$item"
        done
    fi
    if [ "$kind" = node ]; then
        # The kubelet wants these machine-wide settings. Show it copies, and leave the machine's alone.
        for item in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
            kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
            echo "${item#*=}" >"run/${item//\//.}"
            mount --bind "run/${item//\//.}" "proc/sys/${item%=*}"
        done
        ln -s null dev/kmsg
    fi
    echo "$name" >etc/hostname
    printf '%s\n' "127.0.0.1 localhost" "$LAN.1 control" "$LAN.21 one.example one" \
        "$LAN.22 two.example two" "$LAN.23 three.example three" >etc/hosts
    cp "$SELF" usr/local/sbin/testbed
    ip link set lo up
    if [ "$kind" = control ]; then
        ip link add lan type bridge
        ip address add "$LAN.1/24" dev lan
        ip link set lan up
    else
        wait_for 30 ip link show eth0
        ip address add "$LAN.$number/24" dev eth0
        ip link set eth0 up
        ip route add default via "$LAN.1" # the control host has no further route
    fi
    pivot_root . mnt
    hash -r
    umount --lazy /mnt
    mount --make-rshared /
    touch /run/booted
    case $kind in
    systemd) set -- /lib/systemd/systemd ;;
    control) set -- catatonit -P ;;
    *) set -- env TESTBED=/ catatonit -- testbed "run_$kind" "$number" ;;
    esac
    exec setpriv --bounding-set -sys_module,-sys_time,-sys_rawio,-syslog,-audit_control,-wake_alarm \
        env -i "${HOST_ENV[@]}" "$@"
}

poweron() {
    is_off "$1" >/dev/null || fail "$1 is running"
    (
        join_cgroups "$1"
        exec setsid unshare --mount --pid --net --uts --ipc --cgroup --fork --kill-child "$SELF" first_process "$1"
    ) </dev/null >>"$T/shared/logs/$1.log" 2>&1 &
    wait_for 30 pid_of "$1"
    [ "$1" = control ] || nsenter --target "$(pid_of control)" --net sh -ec \
        'ip link add "$0" type veth peer name eth0 netns "$1"; ip link set "$0" master lan up' "to-$1" "$(pid_of "$1")"
    wait_for 30 test -e "/proc/$(pid_of "$1")/root/run/booted"
}

poweroff() {
    local pid
    if pid=$(pid_of "$1"); then
        [ "$1" = control ] || on control ip link delete "to-$1" || true # so that no connection is closed
        kill -KILL "$pid"
        wait_for 60 is_off "$1"
    fi
    wait_for 30 remove_cgroups "$1"
}

new_host() { # HOST KIND NUMBER
    local disk=$T/hosts/$1
    [ ! -e "$disk" ] || fail "$1 exists: run down first"
    mkdir -p "$disk"/{upper/root/folkmoot,work,root}
    chmod 700 "$disk/upper/root"
    tar -C "$disk/upper/root/folkmoot" -xf "$T/shared/source"
    echo "$2 $3" >"$disk/kind"
    poweron "$1"
}

up_control() { # SOURCE
    [ -e "$T/images/base.tree" ] || fail "run prepare first"
    [ ! -e "$T/cgroups" ] || fail "hosts exist: run down first"
    mkdir -p "$T/shared/logs" "$T/layers"
    make_cgroups
    mount -t tmpfs tmpfs "$T/layers"
    git -C "$1" ls-files -z --cached --others --exclude-standard |
        tar -C "$1" --null --ignore-failed-read -T - -cf "$T/shared/source"
    new_host control control 1
}

down() {
    local disk
    [ -e "$T/cgroups" ] || return 0
    for disk in "$T"/hosts/*; do [ "${disk##*/}" = control ] || poweroff "${disk##*/}"; done
    poweroff control
    remove_cgroups
    ! mountpoint -q "$T/layers" || umount "$T/layers"
    mkdir -p "$T/logs"
    cp -rT "$T/shared/logs" "$T/logs/hosts"
    rm -rf "$T/hosts" "$T/shared" "$T/layers" "$T/cgroups"
}

daemon() { setsid "$@" </dev/null >>"/shared/logs/$(hostname)-$1.log" 2>&1 & } # on a host

# --- Docker and systemd -----------------------------------------------------------------------------

run_docker() { exec dockerd --exec-opt native.cgroupdriver=cgroupfs; }

up_docker() {
    new_host docker docker 2
    echo 6144 >"$(grep /cpu/ "$T/cgroups")/docker/cpu.shares" # it runs several clusters, and a systemd host one server
    wait_for 60 on docker docker info
    on docker docker import --change "ENV PATH=/usr/local/bin:/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin" \
        - "$(on docker sed -n 's/^ARG BASE=//p' Dockerfile)" <"$T/images/base.tree"
    on docker sh -ec "tar -C /usr/bin -cf - catatonit |
        docker import --change 'ENTRYPOINT [\"/catatonit\", \"-P\"]' - registry.example/pause:1
        docker save --output /shared/pause.tar registry.example/pause:1"
}

up_systemd() {
    local name number=21
    for name in one two three; do new_host $name systemd $((number++)); done
    on control sh -ec 'ssh-keygen -q -t ed25519 -N "" -f /root/.ssh/id_ed25519
        echo StrictHostKeyChecking accept-new >/root/.ssh/config'
    for name in one two three; do
        on control cat /root/.ssh/id_ed25519.pub | on $name install -D -m 600 /dev/stdin /root/.ssh/authorized_keys
        wait_for 60 on $name systemctl is-active multi-user.target
    done
}

# --- Kubernetes -------------------------------------------------------------------------------------

run_control_plane() { # NODES
    local token n key=(-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30)
    local as_admin=(--kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0)
    cd /shared
    openssl req -x509 "${key[@]}" -subj /CN=control -addext "subjectAltName=IP:$LAN.1,IP:$SERVICES.1" \
        -keyout api.key -out api.crt 2>/dev/null
    openssl genrsa -out accounts.key 2048
    token=$(openssl rand -hex 16)
    echo "$token,admin,admin,system:masters" >tokens.csv
    kubectl config set-cluster testbed --server "https://$LAN.1:6443" --certificate-authority /shared/api.crt
    kubectl config set-credentials admin --token "$token"
    kubectl config set-context testbed --cluster testbed --user admin
    kubectl config use-context testbed
    for n in $(seq "$1"); do ip route add "$PODS.$n.0/24" via "$LAN.$((n + 10))"; done
    echo 1 >/proc/sys/net/ipv4/ip_forward
    daemon etcd --data-dir /volumes/etcd --unsafe-no-fsync --log-level warn
    daemon kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address "$LAN.1" \
        --tls-cert-file api.crt --tls-private-key-file api.key --token-auth-file tokens.csv \
        --authorization-mode RBAC --service-cluster-ip-range "$SERVICES.0/24" \
        --service-account-issuer "https://$LAN.1:6443" --service-account-key-file accounts.key \
        --service-account-signing-key-file accounts.key --kubelet-preferred-address-types InternalIP
    wait_for 120 kubectl get --raw /readyz
    daemon kube-controller-manager "${as_admin[@]}" --service-account-private-key-file accounts.key \
        --root-ca-file api.crt
    daemon kube-scheduler "${as_admin[@]}"
    cat >Corefile <<END
cluster.local {
    kubernetes {
        kubeconfig $KUBECONFIG testbed
        ttl 3
    }
    cache 3
}
. {
    template ANY ANY {
        rcode NXDOMAIN
    }
}
END
    daemon coredns -conf Corefile
    kubectl apply -f - <<END
{apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: kubernetes.io/no-provisioner,
 volumeBindingMode: WaitForFirstConsumer,
 metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}}
END
    for n in $(seq "$1"); do
        for volume in $(seq 60); do # each is used once
            cat <<END
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: node$n-$volume}, spec: {
  storageClassName: local, capacity: {storage: 20Gi}, accessModes: [ReadWriteOnce], local: {path: /volumes/$volume},
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [
    {key: kubernetes.io/hostname, operator: In, values: [node$n]}]}]}}}}
END
        done
    done | kubectl create -f -
}

run_node() { # NUMBER
    local n=$(($1 - 10)) other archive
    echo 1 >/proc/sys/net/ipv4/ip_forward
    for other in $(seq 9); do ((other == n)) || ip route add "$PODS.$other.0/24" via "$LAN.$((other + 10))"; done
    mkdir -p /etc/cni/net.d /volumes/{1..60}/lost+found
    cat >/etc/cni/net.d/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "ptp", "ipam":
  {"type": "host-local", "subnet": "$PODS.$n.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
    cat >/etc/containerd/config.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "registry.example/pause:1"
restrict_oom_score_adj = true # never ask for more protection than the caller has
disable_apparmor = true
cni.bin_dir = "/usr/lib/cni"
END
    cat >/etc/kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [$LAN.1]
clusterDomain: cluster.local
resolvConf: ""
cgroupDriver: cgroupfs
failCgroupV1: false
failSwapOn: false
protectKernelDefaults: true
oomScoreAdj: 0
syncFrequency: 15s
imageGCHighThresholdPercent: 100
evictionHard: {nodefs.available: 0%, imagefs.available: 0%}
END
    daemon containerd
    wait_for 60 ctr version
    if [ ! -e /var/lib/containerd/imported ]; then
        for archive in /shared/*.tar; do ctr --namespace k8s.io images import "$archive"; done
        touch /var/lib/containerd/imported
    fi
    daemon kubelet --config /etc/kubelet.yaml --kubeconfig "$KUBECONFIG" --node-ip "$LAN.$1" \
        --housekeeping-interval 50s --node-labels "topology.kubernetes.io/zone=zone$((n % 3))"
    daemon kube-proxy --kubeconfig "$KUBECONFIG" --cluster-cidr "$PODS.0.0/16" --oom-score-adj 0 \
        --conntrack-max-per-core 0
    wait
}

up_kubernetes() {
    local n nodes=3
    on control env TESTBED=/ testbed run_control_plane "$nodes" >/dev/null
    for n in $(seq "$nodes"); do new_host "node$n" node $((n + 10)); done
    for n in $(seq "$nodes"); do wait_for 180 on control kubectl wait --for condition=Ready "node/node$n"; done
    wait_for 60 on control kubectl get serviceaccount default
}

case ${1:-} in
up) "up_$2" "${@:3}" ;;
check | prepare | on | poweroff | poweron | down | first_process | run_*) "$@" ;;
*) sed -n '2,/^set /s/^# \?//p' "$SELF"; exit 2 ;;
esac
