#!/bin/bash
# ./deploy.sh RELEASE
# Takes a backup, runs the migrations of an uploaded release, and switches the hosts to it.
# After a migration, it ends with a snapshot.
set -euo pipefail
. ./common.sh
release=${1-}
require_release "$release"

# Other refusals do not count, because the new release may end them.
require_originals() {
    local id answer
    for id in $IDS; do
        answer=$(on "$id" "as-service totora status --can-stop $id --timeout 10" 2>&1) || true
        [[ $answer != *"last voter with the original rows"* ]] || fail "$answer"
    done
}

wait_while_busy
require_originals
configure "$FIRST"
echo "Taking a backup."
on "$FIRST" totora-backup
migrate "/srv/releases/$release"
# With mixed versions of SQLite, the migration itself needs a comparison. If that fails, switch.sh names the remedy.
wait_while_busy
if ! (require_originals) 2>/dev/null; then
    echo "Comparing the nodes."
    on "$FIRST" "as-service totora compare --timeout 3600" || true
fi
./switch.sh "$release"
snapshot_if_migrated
