#!/bin/bash
# ./deploy.sh RELEASE
# Takes a backup, runs the migrations of an uploaded release, and switches the hosts to it.
# After a migration, it ends with a snapshot.
set -euo pipefail
. ./common.sh
release=${1-}
require_release "$release"

wait_while_busy
configure "$FIRST"
on "$FIRST" totora-backup
migrate "/srv/releases/$release"
./switch.sh "$release"
snapshot_if_migrated
