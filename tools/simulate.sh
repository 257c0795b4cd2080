#!/bin/sh
# simulate.sh SEED MINUTES: random runs from this seed on. Without a seed, it is made from the commit and the time.
set -eu
seed=$1 minutes=$2
if [ -z "$seed" ]; then
    commit=$(git rev-parse --short=7 HEAD 2>/dev/null || echo 0)
    seed=$(((0x$commit << 20) + $(date +%s) % (1 << 20)))
fi
printf '%-9s %s\n' simulate "seeds from $seed on, all workloads, $minutes minutes"
exec .venv/bin/totora simulate --seeds "$seed:" --minutes "$minutes"
