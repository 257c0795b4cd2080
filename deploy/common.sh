# What the scripts of docs/guide/deployment.md share. They run on your own computer, in this folder.

fail() {
    echo "${0##*/}: $*" >&2
    exit 1
}

# Otherwise ssh would swallow the commands that you type ahead.
exec </dev/null

[ -f environment ] || fail "create the file environment first"
# Both the shell and systemd load this file, and they read other lines differently, such as those with export.
value="[[:alnum:]_.,:/@%+=*-]*|'[^']*'"
if line=$(grep -nvE -m1 "^(#.*|[A-Za-z_][A-Za-z0-9_]*=($value))?\$" environment); then
    fail "line ${line%%:*} of environment must be NAME=value or NAME='any value'"
fi
unset TOTORA_NODES SERVICE SERVER MIGRATE ALERT WAIT_S BUSY_S
. ./environment
: "${TOTORA_NODES:?}" "${SERVICE:?}" "${SERVER?}" "${MIGRATE?}" "${ALERT:?}"
[[ ${WAIT_S-}${BUSY_S-} != *[!0-9]* ]] || fail "WAIT_S and BUSY_S must be whole numbers of seconds"
. ./host/waiting.sh

IDS=$(tr , '\n' <<<"$TOTORA_NODES" | cut -d= -f1)
FIRST=${TOTORA_NODES%%=*}

address_of() { tr , '\n' <<<"$TOTORA_NODES" | sed -n "s/^$1=//p"; }
host_of() { address_of "$1" | sed 's/:[0-9]*$//'; }

# on ID COMMANDS: runs them as root on the host of that node.
on() { ssh -o ConnectTimeout=10 -o ServerAliveInterval=10 "root@$(host_of "$1")" "set -e; $2"; }

# label ID: names that host in each line of the input.
label() {
    local line
    while IFS= read -r line || [ -n "$line" ]; do printf 'host %s: %s\n' "$1" "$line"; done
}

is_ready() { on "$1" "as-service totora health 127.0.0.1:8080" >/dev/null 2>&1; }

fail_with_log() {
    on "$1" "journalctl -u web -n 30"
    fail "stopped at host $1"
}

check_health() {
    local id code=0
    for id; do on "$id" "as-service totora health 127.0.0.1:8080 --wait 2" 2>&1 | label "$id" || code=1; done
    return $code
}

# wait_until_ready ID...: they share one wait, because a node has no leader while the others build their files.
wait_until_ready() {
    local id
    wait_for check_health "$@" || for id; do is_ready "$id" || fail_with_log "$id"; done
}

# It does not wait for a broken host, because the script may be its remedy.
wait_while_busy() { WAIT_S=0 wait_for check_health $IDS 2>/dev/null || true; }

# The name of a release becomes part of commands, so it has no special characters.
check_name() { [[ $1 =~ ^[A-Za-z0-9][A-Za-z0-9._-]*$ ]] || fail "name a release, such as 1"; }

has_release() {
    local answer
    answer=$(on "$1" "[ ! -e /srv/releases/$2/.complete ] || echo yes") || fail "host $1 is unreachable"
    [ "$answer" = yes ]
}

require_release() {
    local id
    check_name "$1"
    for id in $IDS; do
        has_release "$id" "$1" || fail "host $id lacks release $1: run ./upload.sh"
    done
}

# configure ID...: gives these hosts their variables, certificates, units and scripts. It restarts no node.
configure() {
    local id
    for id; do
        [ -f "certs/node-$id.key" ] || fail "run totora certs node-$id first"
        tar -cf - environment web.service host certs/ca.pem "certs/node-$id".{pem,key} |
            on "$id" "cd \$(mktemp -d); trap 'rm -r \$PWD' EXIT; tar -x; sh host/install.sh $id"
    done
}

# copy_release FROM TO RELEASE: the copy includes the packages, so all hosts run the same ones.
copy_release() {
    local folder=/srv/releases/$3
    if has_release "$2" "$3"; then return; fi
    on "$1" "tar -c -C $folder --exclude=./.complete ." |
        on "$2" "test ! -e $folder/.complete; rm -rf $folder; mkdir $folder; tar -x -C $folder"
    on "$2" "sync -f $folder; touch $folder/.complete; sync -f $folder"
}

# migrate FOLDER: runs MIGRATE once, with the code and the packages of that release.
migrate() {
    [[ -z $MIGRATE || -e migrated ]] || applied_migrations >migrated
    on "$FIRST" "as-service -C $1 sh -c 'eval \"\$MIGRATE\"'"
}

# A checksum of the migrations that Django or Alembic has recorded. It is empty with other tools.
applied_migrations() {
    local table rows=
    for table in django_migrations alembic_version; do
        rows+=$(on "$FIRST" "as-service totora sql 'SELECT * FROM $table'" 2>/dev/null) || true
    done
    [ -z "$rows" ] || cksum <<<"$rows"
}

# A new member repeats all migrations after the newest snapshot. But each snapshot shortens the history for --at.
# So the file migrated remembers the migrations that need none, also across a deploy that has stopped.
snapshot_if_migrated() {
    local applied snapshot="totora snapshot --timeout 3600"
    [ -n "$MIGRATE" ] || return 0
    applied=$(applied_migrations)
    if [[ -n $applied && $applied = "$(cat migrated)" ]]; then return; fi
    echo "Taking a snapshot on each host."
    if on "$FIRST" "as-service $snapshot"; then
        echo "$applied" >migrated
    else
        echo "The release is running, but a snapshot has failed. Remove the cause, and run '$snapshot' on a host." >&2
    fi
}
