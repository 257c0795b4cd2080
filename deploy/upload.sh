#!/bin/bash
# ./upload.sh RELEASE [PROJECT] [--skip=ID] [--newer-python]
# Sets up the hosts, and installs the folder PROJECT with its Python and its packages as /srv/releases/RELEASE.
# Without PROJECT, it copies an uploaded release to the hosts that lack it.
# --newer-python installs the newest Python of the project's version, instead of keeping that of the running release.
set -euo pipefail
. ./common.sh
. ./packing.sh
. ./python.sh
OPTIONS='--skip=ID --newer-python'
read_arguments 2 "$@"
release=${ARGUMENTS[0]-} project=${ARGUMENTS[1]-}
folder=/srv/releases/$release
check_name "$release"

in_project() (CDPATH= cd "$project" && "$@")

if [ -n "$project" ]; then
    [ -f "$project/requirements.txt" ] || fail "name the folder that has your requirements.txt"
    version=$(in_project requested_version)
    omitted=$(in_project omitted_files)
    [ -z "$omitted" ] || { echo "The file omit leaves out:"; summary "$omitted"; }
    # These are only warnings, because a file may exist only on another computer.
    while IFS= read -r line; do
        # A line is also right if its file never ships, or is within an omitted folder.
        [[ -z $line || -n $(matching "$line" <<<"$omitted") || -n $(in_project find . 2>/dev/null | matching "$line") ]] ||
            echo "The line '${line#./}' of omit leaves out nothing: write only the path from the top of the project." >&2
    done <<<"$OMIT"
    ! grep -qs $'\r.' omit || echo "A comment of omit hides lines that end in a carriage return: save it with LF." >&2
    # Of the names and the contents, because times and owners may differ.
    checksum=$({ in_project pack "$omitted" | tar -tf -; in_project pack "$omitted" | tar -xOf -; } | cksum)
fi

# A host that has a node changes its variables and its release only in ./switch.sh.
fresh= origin=
for id in $IDS; do
    if has_release "$id" "$release"; then origin=$id; fi
    fresh+=$(on "$id" "[ -e /var/lib/totora/data ] || echo ' $id'")
done
[ -n "$origin$project" ] || fail "no host has release $release: name the folder that has your requirements.txt"
[[ -z $origin || -z $NEWER_PYTHON ]] || fail "release $release exists and keeps its Python, so --newer-python needs a new name." \
    "To copy this release to the hosts that lack it, leave out that option."
begin_changes
configure $fresh

if [ -z "$origin" ]; then
    origin=$(building_host $fresh)
    python=$(choose_python "$origin" "$version")
    in_project pack "$omitted" |
        on_as "$origin" upload "test ! -e $folder/.complete; rm -rf $folder; mkdir $folder; tar -x -C $folder"
    on_as "$origin" upload "cd $folder
        echo $checksum >.checksum
        chown -R root:totora .
        '$python' -m venv .venv
        .venv/bin/pip install --quiet -r requirements.txt
        .venv/bin/totora --version
        chgrp -R totora .
        chmod -R u=rwX,g=rX,o= .
        sync -f .; touch .complete; sync -f ."
fi

for id in $IDS; do copy_release "$origin" "$id" "$release"; done
require_same_python "$folder" "$origin" $IDS
for id in $fresh; do change "$id" "ln -sfT $folder /srv/shop; sync /srv"; done
echo "All hosts${SKIP:+ except$SKIP} have release $release, on $(versions_in "$origin" "$folder")."
# This check comes last, because a new host needs the release as it is.
[ -z "$project" ] || [ "$(on "$origin" "cat $folder/.checksum")" = "$checksum" ] ||
    fail "release $release has other files than $project, and stays as it is: changed code needs a new name"
