#!/bin/sh
# tests/surroundings/enter.sh KIND COMMAND...
# Runs a command in a private network with only loopback. Its hosts file gives localhost both families, as Debian's does.
#   both     IPv4 and IPv6 work
#   only6    there is no IPv4 address
#   no6      IPv6 is disabled
#   nofrag   packets have at most 1,280 bytes, and IPv4 fragments are dropped
#   macos    like `both`, in an imitation of macOS
set -eu

if [ "${ENTERED_BY-}" != $$ ]; then
    as_root=--map-root-user
    # A real root stays itself if it may, because some tests change to another user.
    ! unshare --net --mount true 2>/dev/null || as_root=
    ENTERED_BY=$$ exec unshare $as_root --net --mount sh "$0" "$@"
fi

# macOS has neither /proc nor /dev/full. It has /dev/fd, for which Linux needs a hidden /proc.
hide_files_of_linux() {
    dev=$scratch/dev
    mkdir "$dev"
    mount -t tmpfs none "$dev"
    mkdir "$dev/.proc" "$dev/pts" "$dev/shm"
    mount --rbind /proc "$dev/.proc"
    mount -t devpts -o ptmxmode=666 none "$dev/pts"
    for name in null zero random urandom tty; do
        touch "$dev/$name"
        mount --bind "/dev/$name" "$dev/$name"
    done
    ln -s .proc/self/fd pts/ptmx "$dev"
    ln -s fd/0 "$dev/stdin"
    ln -s fd/1 "$dev/stdout"
    ln -s fd/2 "$dev/stderr"
    mount --no-mtab --move "$dev" /dev
    mount -t tmpfs -o ro none /proc
}

PATH=$PATH:/usr/sbin:/sbin
scratch=$(mktemp -d)
trap 'rm -rf --one-file-system "$scratch"' EXIT
trap 'exit 130' INT TERM
printf '127.0.0.1 localhost %s\n::1 localhost\n' "$(uname -n)" >"$scratch/hosts"
mount --bind "$scratch/hosts" /etc/hosts
ip link set lo up

case ${1-} in
both) ;;
only6) ip address del 127.0.0.1/8 dev lo ;;
no6) echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6 ;;
nofrag)
    ip link set lo mtu 1280
    # Without memory to reassemble them, the kernel drops all fragments.
    echo 0 >/proc/sys/net/ipv4/ipfrag_low_thresh
    echo 0 >/proc/sys/net/ipv4/ipfrag_high_thresh
    ;;
macos)
    # A Mac has no 127.0.0.2.
    ip address del 127.0.0.1/8 dev lo
    ip address add 127.0.0.1/32 dev lo
    hide_files_of_linux
    ulimit -S -n 256
    export TMPDIR="$scratch/as-long-as-the-temporary-path-of-a-mac"
    mkdir "$TMPDIR"
    PYTHONPATH=$(cd "$(dirname "$0")" && pwd)/macos${PYTHONPATH:+:$PYTHONPATH}
    export PYTHONPATH
    ;;
*)
    sed -n '2,8s/^# //p' "$0" >&2
    exit 2
    ;;
esac
shift
"$@"
