#!/bin/sh
# simulate.sh SEED MINUTES: random runs and generated deploys from this seed on.
# Without a seed, it is made from the commit and the time.
set -eu
seed=$1
minutes=$2
if [ -z "$seed" ]; then
    commit=$(git rev-parse --short=7 HEAD 2>/dev/null || echo 0)
    seed=$(((0x$commit << 20) + $(date +%s) % (1 << 20)))
fi
jobs=$(getconf _NPROCESSORS_ONLN)
failed=

# Otherwise Ctrl-C would end only the current part.
trap 'exit 130' INT

# part NAME SHARE COMMAND...: runs on all cores, for this share of the time.
# A failure does not stop the later parts, because they find other faults.
part() {
    name=$1
    limit=$(LC_ALL=C awk -v minutes="$minutes" -v share="$2" 'BEGIN { print minutes * share }')
    shift 2
    printf '%-9s %s\n' simulate "$name, seeds from $seed on, $limit minutes"
    "$@" --seeds "$seed:" --minutes "$limit" --jobs "$jobs" || failed="${failed:+$failed, }$name"
}

part 'random runs' 0.4 .venv/bin/totora simulate
part 'deploys' 0.25 .venv/bin/python -m tests.classes.deploys
part 'additive deploys' 0.15 .venv/bin/python -m tests.classes.deploys --additive
part 'deploys of methods' 0.1 .venv/bin/python -m tests.sqlite.deploys
part 'versions' 0.1 .venv/bin/python -m tests.versions

if [ -n "$failed" ]; then
    echo "error: failed: $failed" >&2
    exit 1
fi
