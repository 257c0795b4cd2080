#!/bin/bash
# ./switch.sh RELEASE
# Restarts one host after the other with that release and the present variables. It migrates nothing.
set -euo pipefail
. ./common.sh
release=${1-}
require_release "$release"
link="ln -sfT /srv/releases/$release /srv/shop"

# The followers repeat a migration after its commit. A restart would make them begin it again.
wait_while_busy
ready= unready=
for id in $IDS; do
    on "$id" "systemctl is-enabled --quiet web" ||
        fail "host $id was never started: run ./start.sh, or ./replace.sh $id"
    if is_ready "$id"; then ready+=" $id"; else unready+=" $id"; fi
done

if [ -z "$ready" ]; then
    # Nothing is served, and each host would wait for the web servers of the others.
    configure $IDS
    for id in $IDS; do on "$id" "systemctl stop web; $link; sync; systemctl start web"; done
    wait_until_ready $IDS
else
    # A ready host may stop only when the others are ready too.
    for id in $unready $ready; do
        echo "Restarting host $id with release $release."
        configure "$id"
        on "$id" "restart-web $link" || fail_with_log "$id"
    done
fi
