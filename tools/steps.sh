#!/bin/sh
# steps.sh STEP...: run `make STEP` for each argument, and print how long each took.
# Every step runs even if an earlier one fails, because a second attempt takes long.
set -u

durations=
failed=
first=$(date +%s)
for step; do
    began=$(date +%s)
    # A step is a target with its variables.
    # shellcheck disable=SC2086
    ${MAKE:-make} --no-print-directory $step || failed="$failed 'make $step'"
    durations="$durations$(printf '\n%6d s  make %s' $(($(date +%s) - began)) "$step")"
done

printf '\nduration of each part:%s\n' "$durations"
printf '%6d s  in total\n' $(($(date +%s) - first))
if [ -n "$failed" ]; then
    echo "error: failed:$failed" >&2
    exit 1
fi
