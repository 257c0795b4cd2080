#!/bin/bash
# Boots containers with Debian and a real systemd, for docs/guide/deployment.md. It needs root on Debian.
#
#   tools/hosts.sh up [N...]       boot the hosts 10.0.0.N; default: 1, 2, 3 and 10
#   tools/hosts.sh on N [COMMAND]  run a command or a shell on host N, as root
#   tools/hosts.sh cut N           cut its power: the link goes first, and unsynced data is lost
#   tools/hosts.sh wipe N          end it, and remove its disk
#   tools/hosts.sh beside CMD...   run a program of this machine in their network, at 10.0.0.100
#   tools/hosts.sh down            remove all hosts, with their disks, namespaces and cgroups
#   tools/hosts.sh test [KIND...]  what `make test-hosts` runs
#
# Host 10 is your computer and the balancer: it has this checkout as ~/totora, and reaches all hosts by ssh.
# HOSTS_CACHE (default: build/hosts) keeps the base system and the wheels. The network has no way out, so pip
# finds only the wheels in its folder share/wheels, and apt only HAProxy and cron. share/conda-forge has the packages of
# the default Python of upload.sh. The hosts see share as /share.
set -euo pipefail

SELF=$(realpath "$0")
ROOT=${SELF%/tools/*}
CACHE=$(realpath -m "${HOSTS_CACHE:-$ROOT/build/hosts}")
export HOSTS_CACHE=$CACHE
BASE=$CACHE/base TOOLS=$CACHE/tools DISKS=$CACHE/disks
NAME=totora-hosts-$(cksum <<<"$CACHE" | cut -d' ' -f1)
CGROUPS=$(awk '$3 == "cgroup2" || ($3 == "cgroup" && $4 ~ /name=systemd/) {print $2}' /proc/mounts)
PACKAGES=systemd,systemd-sysv,dbus,python3,python3-venv,curl,iproute2,procps,sqlite3,openssh-server,openssh-client,ca-certificates
WHEELS="hatchling msgspec click rich h11 hpack bcrypt PyYAML cryptography uvloop django regex whitenoise sqlalchemy alembic
    fastapi flask gunicorn uvicorn"
# The runs "upgrade" and "pause" begin with a Django site that has the totora and the scripts of this commit, 0.19.0.
export FORMER_COMMIT=1ce5553e2
OWN_SUITE=$(. /etc/os-release && echo "$VERSION_CODENAME")
SUITE=$OWN_SUITE FIRST_PACKAGES=$PACKAGES TEST=tests.deploy.hosts
# tools/containers.sh sets this variable.
WITH_DOCKER=${HOSTS_WITH_DOCKER-}
if [ -n "$WITH_DOCKER" ]; then
    # Debian 13 has Compose 2, and is also the system of python:3.15-slim. It begins with only the packages of that
    # image, and those that the Dockerfiles install.
    SUITE=trixie FIRST_PACKAGES=python3,python3-venv,tzdata,ca-certificates,curl,restic,tini
    TEST=tests.deploy.hosts.containers
fi

fail() {
    echo "hosts.sh: $*" >&2
    exit 1
}

# -- the cache -------------------------------------------------------------------------------------

# The tools are only unpacked, so that nothing is installed on this machine.
fetch_debian() {
    local mirror deb
    mirror=$(apt-get indextargets --format '$(REPO_URI)' "Release: $OWN_SUITE" | sed -n 1p)
    [ -n "$mirror" ] || fail "apt knows no mirror of $OWN_SUITE: run apt-get update"
    rm -rf --one-file-system "$CACHE/debs" "$CACHE/debian.new"
    mkdir -p "$CACHE/debs" "$TOOLS"
    (cd "$CACHE/debs" && apt-get download debootstrap systemd-container libsystemd-shared)
    for deb in "$CACHE"/debs/*.deb; do dpkg -x "$deb" "$TOOLS"; done
    DEBOOTSTRAP_DIR=$TOOLS/usr/share/debootstrap unshare --mount "$TOOLS/usr/sbin/debootstrap" \
        --variant=minbase --include="$FIRST_PACKAGES" "$SUITE" "$CACHE/debian.new" "$mirror"
    mv "$CACHE/debian.new" "$CACHE/debian"
}

# The hosts cannot pull python:3.15-slim, so this file stands in for it. Its Python comes from conda-forge.
make_base_image() {
    local image=$CACHE/image
    rm -rf --one-file-system "$image"
    cp -a "$CACHE/debian" "$image"
    # This gives python, pip and the packages the same paths as in the official image.
    cp -a "$CACHE/share/python" "$image/opt/python"
    chroot "$image" /opt/python/bin/python -m venv /usr/local
    printf '[global]\nno-index = true\nfind-links = http://10.0.0.10:8001\ntrusted-host = 10.0.0.10\n' >"$image/etc/pip.conf"
    rm -rf "$image"/{etc/apt/sources.list,var/cache/apt/*,var/lib/apt/lists/*,usr/share/{doc,man,locale}}
    mkdir -p "$CACHE/share"
    tar -C "$image" -cf "$CACHE/python.tar" .
    mv "$CACHE/python.tar" "$CACHE/share"
    rm -rf --one-file-system "$image"
}

add_docker() {
    local new=$CACHE/debian
    [ -e "$CACHE/share/python.tar" ] || make_base_image
    # Otherwise the packages would start their servers on this machine.
    install /dev/stdin "$new/usr/sbin/policy-rc.d" <<<$'#!/bin/sh\nexit 101'
    DEBIAN_FRONTEND=noninteractive unshare --mount chroot "$new" sh -c "apt-get -qq update &&
        apt-get -qq -o Dpkg::Options::=--force-unsafe-io install --no-install-recommends ${PACKAGES//,/ } \
            docker.io docker-cli docker-compose docker-buildx docker-registry ufw"
    rm "$new/usr/sbin/policy-rc.d"
    chroot "$new" systemctl disable --quiet docker-registry
    mkdir -p "$new/etc/docker"
    echo '{"insecure-registries": ["10.0.0.10/32"]}' >"$new/etc/docker/daemon.json"
}

adapt_debian() {
    local new=$CACHE/debian unit
    cp /etc/hosts /etc/resolv.conf "$new/etc"
    [ -z "$WITH_DOCKER" ] || add_docker
    chroot "$new" sh -c 'apt-get -qq update && apt-get clean && apt-get -qq install --download-only haproxy &&
        apt-get -qq install --download-only --no-install-recommends cron'
    echo 'Acquire::Retries "0";' >"$new/etc/apt/apt.conf.d/offline"
    printf '[global]\nno-index = true\nfind-links = /share/wheels\ndisable-pip-version-check = true\n' >"$new/etc/pip.conf"
    echo '127.0.0.1 localhost' >"$new/etc/hosts"
    [ -z "$WITH_DOCKER" ] || echo '10.0.0.10 registry.example.com' >>"$new/etc/hosts"
    : >"$new/etc/resolv.conf"
    : >"$new/etc/machine-id"
    rm -rf "$new/etc/hostname" "$new/root/.ssh"
    for unit in apt-daily.timer apt-daily-upgrade.timer fstrim.timer e2scrub_all.timer e2scrub_reap.service console-getty.service; do
        ln -sf /dev/null "$new/etc/systemd/system/$unit"
    done
    mkdir -m 700 "$new/root/.ssh"
    chroot "$new" ssh-keygen -q -t ed25519 -N '' -C hosts -f /root/.ssh/id_ed25519
    cp "$new/root/.ssh/id_ed25519.pub" "$new/root/.ssh/authorized_keys"
    echo "10.0.0.* $(cat "$new/etc/ssh/ssh_host_ed25519_key.pub")" >"$new/root/.ssh/known_hosts"
    # The default exchange of keys needs much more processor time.
    echo 'KexAlgorithms curve25519-sha256' >"$new/root/.ssh/config"
    mv "$new" "$BASE"
}

# The hosts get a copy of the packages that upload.sh would fetch. Host 10 and the stand-in image use them as share/python.
add_default_python() {
    local python
    rm -rf "$CACHE/installer" "$CACHE/share"/{conda-forge,python,older-sqlite}
    python3 -m pip --python /usr/bin/python3 download --quiet --dest "$CACHE/share/wheels" "$INSTALLER"
    python3 -m pip --python /usr/bin/python3 install --quiet --root-user-action ignore --target "$CACHE/installer" "$INSTALLER"
    cd "$CACHE/installer"
    PYTHONPATH=. /usr/bin/python3 "$ROOT/tests/deploy/hosts/mirror.py" "$CACHE/share/conda-forge" "$DEFAULT_VERSION"
    python=$(PYTHONPATH=. /usr/bin/python3 "$ROOT/deploy/install_python.py" "$PWD" "$DEFAULT_VERSION" "$CACHE/share/conda-forge")
    cd "$ROOT"
    mv "${python%/bin/python}" "$CACHE/share/python"
    # The run "upgrade" begins with this copy, which lacks its own SQLite, and so loads the older one of Debian.
    cp -al "$CACHE/share/python" "$CACHE/share/older-sqlite"
    rm "$CACHE/share/older-sqlite"/lib/libsqlite3.so*
}

# Prints the versions in the file of requirements that is its input, without the hashes.
pins_in() { grep -oE '^[A-Za-z0-9_.-]+==[^ ;]+( ; [^\\]*)?'; }

prepare() {
    local pins wanted
    . "$ROOT/deploy/python.sh"
    [ ! -d "$BASE" ] || compgen -G "$BASE/var/cache/apt/archives/cron_*" >/dev/null || fail "remove the outdated $CACHE"
    pins=$(pins_in <"$ROOT/requirements/dev.txt")
    wanted=$(echo "$pins"; echo $WHEELS $INSTALLER $DEFAULT_VERSION)
    if [ "$wanted" != "$(cat "$CACHE/pins" 2>/dev/null)" ]; then
        rm -rf "$CACHE/pins" "$CACHE/share/wheels"
        add_default_python
        echo "$pins" >"$CACHE/constraints"
        python3 -m pip --python "$CACHE/share/python/bin/python" download --quiet --only-binary :all: \
            --dest "$CACHE/share/wheels" --constraint "$CACHE/constraints" $WHEELS
        echo "$wanted" >"$CACHE/pins"
    fi
    if [ ! -d "$BASE" ]; then
        [ -d "$CACHE/debian" ] || fetch_debian
        adapt_debian
    fi
}

# -- the hosts -------------------------------------------------------------------------------------

add_switch() {
    [ ! -e "/run/netns/$NAME" ] || return 0
    ip netns add "$NAME"
    ip -n "$NAME" link add switch address 02:00:00:00:01:00 type bridge
    ip -n "$NAME" address add 10.0.0.100/24 dev switch
    ip -n "$NAME" link set switch up
}

# A host keeps its hardware address, so the others reach it at once after a boot.
connect() {
    ip netns add "$NAME-$1"
    ip -n "$NAME" link add "port$1" type veth peer name eth0 netns "$NAME-$1"
    ip -n "$NAME" link set "port$1" master switch up
    ip -n "$NAME-$1" address add "10.0.0.$1/24" dev eth0
    ip -n "$NAME-$1" link set eth0 address "$(printf '02:00:00:00:00:%02x' "$1")" up
    ip -n "$NAME-$1" link set lo up
}

# The cgroups of a host have only the processes that this script has started for it.
processes_of() {
    local group
    for group in $CGROUPS; do
        find "$group/$NAME-$1" -name cgroup.procs -exec cat {} + 2>/dev/null || true
    done | sort -u
}

# The first process of a container on that host has the number 1 too, but in a deeper namespace.
init_of() {
    local pid
    for pid in $(processes_of "$1"); do
        if grep -qsP '^NSpid:\t\d+\t1$' "/proc/$pid/status"; then echo "$pid"; return; fi
    done
    fail "host $1 does not run"
}

# The mounts are in a namespace of their own, so they end with the last process of the host.
boot() {
    local host=$DISKS/$1 home=~root group variables=() options=(--bind-ro="$CACHE/share:/share")
    [ "$1" != 10 ] || options+=(--bind-ro="$ROOT:$home/totora")
    if [ -n "$WITH_DOCKER" ]; then
        # Debian 13 needs cgroups v2. Of the kernel's settings, Docker can change only those of the host's own network.
        variables=(SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 SYSTEMD_NSPAWN_API_VFS_WRITABLE=network)
        # The root is an overlay, which cannot hold the overlays of Docker.
        options+=(--bind="$host/disk/docker:/var/lib/docker" --capability=CAP_NET_ADMIN --system-call-filter='@keyring bpf')
    fi
    mkdir -p "$host/disk" "$host/root"
    if [ ! -e "$host/disk.img" ]; then
        truncate -s 8G "$host/disk.img"
        mkfs.ext4 -q -E lazy_journal_init=1 "$host/disk.img"
    fi
    (
        for group in $CGROUPS; do
            mkdir -p "$group/$NAME-$1"
            echo $BASHPID >"$group/$NAME-$1/cgroup.procs"
        done
        cd "$host"
        # The private /run keeps the files of systemd-nspawn off this machine.
        exec setsid nsenter --net="/run/netns/$NAME-$1" unshare --mount sh -ec '
            mount -o loop,noinit_itable disk.img disk
            mkdir -p disk/upper disk/work disk/docker
            mount -t overlay overlay -o "lowerdir=$0,upperdir=disk/upper,workdir=disk/work" root
            mount -t tmpfs tmpfs /run
            exec "$@"' "$BASE" \
            env -i "${variables[@]}" LD_LIBRARY_PATH="$(echo "$TOOLS"/usr/lib/*/systemd)" "$TOOLS/usr/bin/systemd-nspawn" \
            --register=no --keep-unit --boot --console=pipe --resolv-conf=off --timezone=off --link-journal=no \
            --machine="$NAME-$1" --hostname="host$1" --directory="$host/root" "${options[@]}"
    ) </dev/null >"$host/console.log" 2>&1 &
}

wait_for_boot() {
    for _ in $(seq 240); do
        sleep 0.5
        case $("$SELF" on "$1" systemctl is-system-running --wait 2>/dev/null) in running | degraded) return ;; esac
    done
    cat "$DISKS/$1/console.log" >&2
    fail "host $1 has not booted"
}

kill_all() {
    local pids
    while pids=$(processes_of "$1") && [ -n "$pids" ]; do
        kill -KILL $pids 2>/dev/null || true
        sleep 0.1
    done
}

end() {
    local group
    kill_all "$1"
    for group in $CGROUPS; do
        [ ! -d "$group/$NAME-$1" ] || find "$group/$NAME-$1" -depth -type d -exec rmdir {} +
    done
    ip -n "$NAME" link delete "port$1" 2>/dev/null || true
    [ ! -e "/run/netns/$NAME-$1" ] || ip netns delete "$NAME-$1"
}

# Host 10 builds the images, and stands in for their registry and for the index of pip.
serve_images() {
    "$SELF" on 10 bash -e <<'END'
if systemctl is-active --quiet wheels; then exit; fi
docker image inspect python:3.15-slim >/dev/null 2>&1 ||
    docker import --change 'ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin' /share/python.tar python:3.15-slim >/dev/null
docker tag python:3.15-slim python:3.15-slim-trixie
echo '{version: 0.1, storage: {filesystem: {rootdirectory: /var/lib/docker-registry}}, http: {addr: "10.0.0.10:5000"}}' \
    >/etc/docker/registry/config.yml
systemctl start docker-registry
systemd-run --quiet --unit=wheels python3 -m http.server --bind 10.0.0.10 --directory /share/wheels 8001
END
}

up() {
    local n
    add_switch
    for n; do
        [ -z "$(processes_of "$n")" ] || continue
        end "$n"
        mkdir -p "$DISKS/$n"
        connect "$n"
        boot "$n"
    done
    for n; do wait_for_boot "$n"; done
    [[ -z $WITH_DOCKER || " $* " != *" 10 "* ]] || serve_images
}

cut_power() {
    local image=$DISKS/$1/disk.img init changed=
    init=$(init_of "$1")
    ip -n "$NAME" link set "port$1" nomaster
    # While this descriptor is open, the file system stays mounted, so the end of the host does not sync it.
    exec 9<"/proc/$init/root"
    kill_all "$1"
    # The kernel may write meanwhile, and a copy must show the disk at one moment.
    until [ "$changed" = "$(stat -c %y "$image")" ]; do
        changed=$(stat -c %y "$image")
        cp --sparse=always "$image" "$image.cut"
    done
    mv "$image.cut" "$image"
    exec 9<&-
    end "$1"
}

wipe() {
    end "$1"
    rm -rf --one-file-system "${DISKS:?}/$1"
}

down() {
    local host
    for host in "$DISKS"/*; do [ ! -d "$host" ] || wipe "${host##*/}"; done
    [ ! -e "/run/netns/$NAME" ] || ip netns delete "$NAME"
}

check_numbers() {
    local n
    for n; do [[ $n =~ ^[1-9][0-9]?$ ]] || fail "a host has a number from 1 to 99"; done
}

[ "$(id -u)" = 0 ] || fail "this needs root"
action=${1-}
shift || true
case $action in
up)
    [ $# != 0 ] || set -- 1 2 3 10
    check_numbers "$@"
    prepare
    up "$@"
    ;;
on)
    check_numbers "${1-}"
    init=$(init_of "$1")
    shift
    exec nsenter --target "$init" --mount --uts --ipc --net --pid --cgroup --root --wd env -i HOME=/root LANG=C.UTF-8 \
        ${WITH_DOCKER:+DOCKER_HOST=unix:///run/docker.sock} \
        TERM="${TERM-dumb}" PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin bash -c "cd; ${*:-exec bash -l}"
    ;;
cut) check_numbers "${1-}"; cut_power "$1" ;;
wipe) check_numbers "${1-}"; wipe "$1" ;;
beside) exec nsenter --net="/run/netns/$NAME" "$@" ;;
down) down ;;
test)
    [ ! -e "/run/netns/$NAME" ] || fail "hosts are running, whose disks this would remove: run this script with down"
    prepare
    trap 'kill $(jobs -p) 2>/dev/null || true; wait; down' EXIT
    add_switch
    cd "$ROOT"
    # In the background, because the shell would otherwise notice a signal only after the test.
    "$SELF" beside .venv/bin/python -u -m "$TEST" "$@" &
    wait $!
    ;;
*) sed -n '2,15s/^# \?//p' "$SELF"; exit 2 ;;
esac
