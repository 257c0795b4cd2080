#!/bin/bash
# ./deploy.sh RELEASE
# Takes a backup, runs the migrations of an uploaded release, and switches the hosts to it.
# After a migration, it ends with a snapshot.
set -euo pipefail
. ./common.sh
release=${1-}
require_release "$release"

wait_while_busy
# Otherwise switch.sh would refuse this only after the migration. Other refusals may end with the new release.
for id in $IDS; do
    answer=$(on "$id" "as-service totora status --can-stop $id --timeout 10" 2>&1) || true
    [[ $answer != *"last voter with the original rows"* ]] || fail "$answer"
done
configure "$FIRST"
echo "Taking a backup."
on "$FIRST" totora-backup
migrate "/srv/releases/$release"
./switch.sh "$release"
snapshot_if_migrated
