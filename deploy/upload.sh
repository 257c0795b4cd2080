#!/bin/bash
# ./upload.sh RELEASE PROJECT
# Sets up the hosts, and installs the folder PROJECT with its packages as /srv/releases/RELEASE.
set -euo pipefail
. ./common.sh
release=${1-} project=${2-}
folder=/srv/releases/$release
check_name "$release"
[ -f "$project/requirements.txt" ] || fail "name the folder that has your requirements.txt"

# Without its SQLite file, a project that is not set up for totora cannot serve old rows.
pack() {
    tar -cf - -C "$project" --exclude={.git,.venv,venv,__pycache__,.complete,.checksum,ca.key} \
        --exclude='*.'{db,sqlite,sqlite3}{,-wal,-shm,-journal} .
}
# Of the names and the contents, because times and owners may differ.
checksum=$({ pack | tar -tf -; pack | tar -xOf -; } | cksum)

# A host that has a node changes its variables and its release only in ./switch.sh.
fresh= origin=
for id in $IDS; do
    fresh+=$(on "$id" "[ -e /var/lib/totora/data ] || echo ' $id'")
    if has_release "$id" "$release"; then origin=$id; fi
done
configure $fresh

if [ -z "$origin" ]; then
    origin=$FIRST
    pack | on "$origin" "test ! -e $folder/.complete; rm -rf $folder; mkdir $folder; tar -x -C $folder"
    on "$origin" "cd $folder
        echo $checksum >.checksum
        chown -R root:totora .
        python3 -m venv .venv
        .venv/bin/pip install --quiet -r requirements.txt
        .venv/bin/totora --version
        chgrp -R totora .
        chmod -R u=rwX,g=rX,o= .
        sync -f .; touch .complete; sync -f ."
fi

for id in $IDS; do copy_release "$origin" "$id" "$release"; done
for id in $fresh; do on "$id" "ln -sfT $folder /srv/shop"; done
echo "All hosts have release $release."
# This check comes last, because a new host needs the release as it is.
[ "$(on "$origin" "cat $folder/.checksum")" = "$checksum" ] ||
    fail "release $release has other files than $project, and stays as it is: changed code needs a new name"
