#!/bin/bash
# ./restore.sh RELEASE [FILE] [--skip=ID]
# Replaces the data of the site by the backup FILE, and starts all hosts with that release. It asks before it does so.
# Without FILE, it takes the directory /var/lib/totora/prepared, which you have made on one host, for example in a recovery.
# --skip leaves out a host that is down. After a failure, the same command continues.
set -euo pipefail
exec 4<&0 # The answer comes from here, because common.sh closes the standard input.
. ./common.sh
. ./pausing.sh
OPTIONS='--skip=ID'
read_arguments 2 "$@"
release=${ARGUMENTS[0]-} file=${ARGUMENTS[1]-}
[[ -n $file || ! -f $release ]] || fail "name the release before the file, as in ./restore.sh 3 $release"
check_name "$release"
folder=/srv/releases/$release data=/var/lib/totora/data
UPLOADS=/var/lib/totora/uploaded
in_release="as-service -C $folder"
if [ ${#ARGUMENTS[@]} = 2 ]; then
    [[ -f $file && -s $file ]] || fail "name a backup file on this computer, not '$file'"
    source=$(cksum <"$file" | tr ' ' -)
    uploaded=$UPLOADS/$source restored=$UPLOADS/$source/data
else
    source=prepared restored=/var/lib/totora/prepared
fi

hosts_with_prepared() {
    local id
    for id in $IDS; do on "$id" "[ ! -e $restored ] || echo $id"; done
}

# Sets FIRST to the host whose node begins the new cluster. The others get the release from ./replace.sh.
choose_first() {
    local id installed=
    for id in $IDS; do
        if has_release "$id" "$release"; then installed+=" $id"; fi
    done
    if [ -n "$file" ]; then
        FIRST=$(IDS=$(voters_among $installed) first_host)
        [ -n "$FIRST" ] ||
            fail "no voter has release $release: run ./upload.sh $release, if necessary with your project's folder"
    else
        FIRST=$(hosts_with_prepared)
        [[ $FIRST =~ ^[0-9]+$ ]] || fail "name a backup file, or prepare $restored on exactly one host"
        [[ "$installed " = *" $FIRST "* ]] || fail "host $FIRST lacks release $release: run ./upload.sh $release"
    fi
}

# restore_file OPTION: the option is --dry-run or --write.
restore_file() {
    on_as "$FIRST" upload "$in_release totora restore $uploaded/backup --data $restored \
        --id $FIRST --address '$(address_of "$FIRST")' --json $1"
}

# Uploads and checks the backup, and says what a restore would lose.
check_backup() {
    local report
    echo "Checking $file on host $FIRST."
    has_unused_upload=1
    on_as "$FIRST" upload "rm -rf $UPLOADS; $in_release mkdir -m 700 $UPLOADS $uploaded
        $in_release tee $uploaded/backup >/dev/null" <"$file" || give_up "host $FIRST could not store $file"
    report=$(restore_file --dry-run) || give_up "the check of $file has failed with the error above"
    # totora also restores SQLite files, but those have no such time.
    [[ $report =~ \"made_at\":\ ?([0-9]+) ]] || give_up "$file is no backup of totora"
    # The new cluster derives the numbers of its log entries from that clock.
    on "$FIRST" "date -u '+The clock of host $FIRST must be right, and shows %F %T UTC.'
        date -u -d @${BASH_REMATCH[1]} '+The backup was taken at %F %T UTC. ALL LATER WRITES WILL BE LOST.'"
}

# A mere copy of a data directory would wait for ever for the votes of its former members.
check_prepared() {
    local report
    report=$(on "$FIRST" "$in_release totora recover --data $restored --json") &&
        [[ $report =~ \"node\":\ ?$FIRST, && $report =~ \"others\":\ ?\[\] ]] ||
        fail "$restored on host $FIRST must be the result of 'totora recover --write' or 'totora restore --write'" \
            "for node $FIRST, and belong to the user totora"
    on "$FIRST" "date -u -r $restored '+The site will get $restored of host $FIRST, which was last changed at %F %T UTC.'"
    echo "ALL WRITES THAT THIS DIRECTORY LACKS WILL BE LOST."
}

give_up() { fail "$1, so nothing was changed"; }

confirm() {
    local answer
    [ -z "$SKIP" ] || echo "Keep these hosts switched off until the restore is complete:$SKIP."
    printf 'Type yes to stop the site and replace its data: '
    read -r answer <&4 || true
    [ "$answer" = yes ] || give_up "the answer was not yes"
}

# Starts the restored node, migrates while its host is still paused, and then lets the site use it.
start_first() {
    local IDS=$FIRST
    configure "$FIRST"
    change "$FIRST" "systemctl stop web; totora-pause
        [ ! -e $restored ] || mv -T $restored $data
        rm -rf $UPLOADS; ln -sfT $folder /srv/shop; systemctl enable --now web; sync
        $WAIT_UNTIL_LIVE" || fail_with_log "$FIRST"
    wait_while_busy
    wait_for on "$FIRST" "as-service totora members list --timeout 10" || {
        echo "If a host has failed since it was added, bring it back, or see 'Recover on the hosts' in the guide." >&2
        fail_with_log "$FIRST"
    }
    require_fitting_schema "$release" foresee
    migrate "$folder"
    change "$FIRST" totora-resume
    wait_until_ready "$FIRST"
}

# A host without a web server is ready even while it is paused.
is_first_serving() { [ -z "$(paused_hosts "$FIRST")" ] && is_ready "$FIRST"; }

# The file restoring exists from the confirmation until the end. Once no host has its former data, that file also names
# the source and the first host. So a second run never replaces the writes that the restored node has accepted since.
is_begun() {
    [[ -e restoring && $(head -n 1 restoring) = "$source" ]] && [[ -n $file || -z $(hosts_with_prepared) ]]
}

begin_restore() {
    local id
    choose_first
    if [ -n "$file" ]; then check_backup; else check_prepared; fi
    confirm
    # This comes before the stop, so that a full disk leaves the site running.
    [ -z "$file" ] || restore_file --write >/dev/null || give_up "host $FIRST could not restore $file"
    configure $IDS
    : >restoring
    has_unused_upload=
    for id in $SKIP; do echo restore >"skipped-$id"; done
    echo "Stopping all hosts. Each keeps its data in /var/lib/totora/before-restore-*."
    at_once retire_data $IDS
    rm -f migrated
    printf '%s\n' "$source" "$FIRST" >restoring
}

continue_restore() {
    local id running again="To restore again, and lose any writes since, remove the file restoring."
    FIRST=$(sed -n 2p restoring)
    echo "Continuing the unfinished restore, with the data that host $FIRST has now. $again"
    for id in $IDS; do has_release "$id" "$release" || true; done # It names a host that is unreachable.
    grep -qxF "$FIRST" <<<"$IDS" && has_release "$FIRST" "$release" ||
        fail "this needs host $FIRST with release $release: bring that host back, or run ./upload.sh $release"
    on "$FIRST" "[ -e $data ] || [ -e $restored ]" || fail "host $FIRST has lost the restored data. $again"
    # Once its pause has ended, the host has run the migrations of its release, even if it is not ready at the moment.
    [ -z "$(paused_hosts "$FIRST")" ] || return 0
    running=$(on "$FIRST" "readlink /srv/shop")
    [ "${running##*/}" = "$release" ] ||
        fail "the restored site runs release ${running##*/}: finish the restore with that release, and then deploy"
}

describe_failure() {
    # The backup could fill the disk of a node that keeps running.
    [ -z "${has_unused_upload-}" ] || on "$FIRST" "rm -rf $uploaded" || true
    [ ! -e restoring ] || echo "The restore is unfinished. Remove the cause, and run this script again to continue it."
}

[ -z "$SKIP" ] || on_balancers true
begin_changes
if is_begun; then continue_restore; else begin_restore; fi
disable_skipped
is_first_serving || start_first
enable_if_skipped "$FIRST"
for id in $IDS; do
    [ "$id" != "$FIRST" ] || continue
    echo "Adding host $id."
    ./replace.sh "$id" $(for each in $SKIP; do echo "--skip=$each"; done)
done
# A recovery may begin with the data of a learner, which has been a voter since.
if is_learner "$FIRST"; then change "$FIRST" "as-service totora members demote $FIRST --if-needed"; fi
wait_until_ready $IDS
check_from_balancers "$FIRST"
# The balancer needs two checks before it uses a host.
[ ! -s balancers ] || sleep 3
rm restoring
echo "The site serves the restored data with release $release. Restart any other programs that connect to the cluster."
for id in $SKIP; do
    [ -s balancers ] || echo "Keep host $id out of your balancer."
    echo "As soon as you have switched host $id on, and before you switch on another, run: ./replace.sh $id"
done
