#!/bin/sh
# Runs tests/power, which cuts the power of real file systems. It needs root on Linux.
#
#   tools/power.sh [--cuts N] [WORD...]  run the cases whose names contain all words; default: all cases
#
# The test has its own mounts, network and processes, and its images are in memory. So the kernel removes all of that,
# including the loop devices, even if the test is killed.
set -eu
SELF=$(realpath "$0")
cd "${SELF%/tools/*}"

fail() {
    echo "power.sh: $*" >&2
    exit 2
}

[ "$(id -u)" = 0 ] && [ -w /dev/loop-control ] || fail "this needs root on Linux, with loop devices"
for program in unshare ip cc mkfs.ext4 mkfs.xfs mkfs.btrfs; do
    command -v $program >/dev/null ||
        fail "$program is missing; on Debian, install iproute2, gcc, libc6-dev, e2fsprogs, xfsprogs and btrfs-progs"
done

mkdir -p build/power
export POWER_WORK="$(realpath build/power)" LARGE=0
exec unshare --mount --propagation private --net --pid --fork --kill-child --mount-proc sh -euc '
    ip link set lo up
    mount -t tmpfs -o size=6g tmpfs "$POWER_WORK"
    cc -Wall -shared -fPIC -o "$POWER_WORK/hook.so" tests/power/hook.c -ldl
    # The path is relative, because LD_PRELOAD allows no spaces.
    LD_PRELOAD=build/power/hook.so TMPDIR=$POWER_WORK exec .venv/bin/python -u -m tests.power "$@"
' sh "$@"
