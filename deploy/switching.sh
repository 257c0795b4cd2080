# How ./deploy.sh and ./switch.sh restart the hosts with the release in the variable release.

# While the file paused is not empty, a script has stopped the node, which may not run yet. totora-resume removes the file.
STOP_NODE='echo stopped >/etc/totora/paused; systemctl stop web'

# Reads the arguments that both scripts take, and sets release.
read_switch_arguments() {
    OPTIONS='--skip=ID --web-only --pause'
    read_arguments 1 "$@"
    (($(voters_among $IDS | wc -l) > $(voters_among $SKIP | wc -l))) ||
        fail "a majority of the voters must remain after --skip"
    release=${ARGUMENTS[0]-}
    link="ln -sfT /srv/releases/$release /srv/shop"
}

# Fails unless the options can be followed to the end.
require_options_work() {
    local id
    [ -n "$WEB_ONLY" ] || return 0
    is_builtin_service ||
        fail "the nodes run your own code in $SERVICE, so they must restart too, which needs all hosts"
    [[ -z $SKIP || -e balancers ]] ||
        fail "no balancer is known: run ./balance.sh again, or take host$SKIP out of your own and run 'touch balancers'"
    [ -z "$SKIP" ] || on_balancers true
    for id in $IDS; do
        on "$id" "systemctl is-active --quiet web || exit 0
            grep -qz ^TOTORA_COMMAND_DIR= $NODE_PROCESS/environ" ||
            fail "node $id cannot restart only its web server: it was started without the web.service of these scripts"
    done
    echo "The nodes keep running, so changes of environment do not reach them or their web servers."
}

start_node() { change "$1" "systemctl start web; $WAIT_UNTIL_LIVE || true"; }

# The checks with which both scripts begin.
begin_switch() {
    local id stopped=
    require_restore_finished
    require_release "$release"
    require_options_work
    begin_changes
    for id in $IDS; do
        on "$id" "systemctl is-enabled --quiet web" ||
            fail "host $id was never started: run ./start.sh, or ./replace.sh $id"
    done
    find_pause
    # An earlier run may have failed between the stop and the start of all nodes. The checks and the backup need them.
    for id in $PAUSED; do
        if on "$id" "test -s /etc/totora/paused"; then stopped+=" $id"; fi
    done
    [ -n "$stopped" ] || return 0
    configure $stopped # A wrong variable may be the reason why they do not run.
    at_once start_node $stopped
}

# -- a paused site ---------------------------------------------------------------------------------

# restart_down_node ID: starts that node with the release, and waits until it runs. Its host stays paused.
restart_down_node() {
    echo "Starting node $1 with release $release."
    change "$1" "systemctl stop web; $link; sync; systemctl start web; $WAIT_UNTIL_LIVE" || fail_with_log "$1"
    IDS=$1 wait_while_busy
}

# Whether a node has stopped executing commands, as it does if most voters have another Python or SQLite.
has_waiting_node() {
    [ -n "$DEPENDENCIES" ] && [[ $(on "$FIRST" "as-service totora status --json --timeout 10") =~ \"unusable\":\ ?\" ]]
}

# Before another Python or SQLite, each node must have applied and verified all writes.
prepare_for_other_versions() {
    local id
    # The comparison needs all nodes.
    for id in $DOWN; do restart_down_node "$id"; done
    echo "Comparing the nodes, because their Python or SQLite changes."
    # A waiting node cannot be compared, and only this restart ends its wait.
    has_waiting_node || on "$FIRST" "as-service totora compare --timeout 3600" || has_waiting_node ||
        fail "the nodes must agree before their Python or SQLite changes. If one has halted because its SQLite is too old," \
            "run 'systemctl stop web' on its host, and first switch to the release with the newer SQLite."
    # A restart executes the commands after the newest snapshot again. Not every state machine has snapshots.
    [ -z "$DEPENDENCIES" ] || on "$FIRST" "as-service totora snapshot --timeout 3600" ||
        echo "Without that snapshot, each node executes earlier commands again, and stops if their results differ." >&2
}

link_release() { change "$1" "$link; sync"; }
stop_node() { change "$1" "$STOP_NODE; $link; sync"; }

# resume_host ID: ends the pause of that host if its node starts. It waits a while for the host, which saves the calls
# of ssh with which wait_until_ready would poll. The balancer then needs two checks before it uses the host again.
resume_host() {
    change "$1" "systemctl start web
        $WAIT_UNTIL_LIVE || { journalctl -u web -n 30; exit 1; }
        totora-resume
        as-service totora health 127.0.0.1:8080 --wait 30 >/dev/null 2>&1 || exit 0
        sleep 3"
}

# Every step here prolongs the outage, so it runs on all hosts at once, and checks nothing that was known before.
switch_paused_site() {
    local id
    if [ -n "$WEB_ONLY" ]; then
        at_once link_release $IDS
    else
        if changes_sqlite || [ -n "$DEPENDENCIES" ]; then prepare_for_other_versions; fi
        # No node starts before all have stopped. The pause does not hold back the commands of pass_time or of a job
        # on the leader, which nodes with different versions could not all execute.
        echo "Stopping all nodes."
        at_once stop_node $IDS
    fi
    echo "Starting all hosts with release $release."
    at_once resume_host $IDS
    wait_until_ready $IDS
    for id in $IDS; do
        check_from_balancers "$id"
        enable_if_skipped "$id"
    done
    # Otherwise a node that rebuilds its file would repeat the statements of the former SQLite.
    ! changes_sqlite || on "$FIRST" "as-service totora snapshot --timeout 3600" ||
        echo "The release is running, but a snapshot has failed. Remove the cause, and run 'totora snapshot' on a host." >&2
}

# -- a site that serves ----------------------------------------------------------------------------

# It asks the cluster too, because TOTORA_NODES may lack members.
is_only_host() {
    [ "$(voters_among $IDS)" = "$FIRST" ] &&
        [ "$(on "$FIRST" "as-service totora members list --json" | tr , '\n' | grep -c '"role": *"voter"')" = 1 ]
}

# check_restart ID: a host that this change has cut off fails the probes before its next restart too. That would be only
# a warning, and a repeated run would cut off the next host. So the file stopped-ID keeps the first results.
# They count only for the same change, because they must never block a rollback.
check_restart() {
    local before=${probes[$1]} change
    change="change $release $(variables_of "$1" | cksum)"
    if grep -qsxF "$change" "stopped-$1"; then before+=$'\n'$(grep ^passed "stopped-$1"); fi
    if ! (check_from_balancers "$1" "$before"); then
        printf '%s\n' "$change" "$before" >"stopped-$1"
        fail "if the network is the cause, or no balancer needs that port, remove the file stopped-$1, and run this again"
    fi
    rm -f "stopped-$1"
}

switch_serving_site() {
    local id probes=() restart=restart-web serving= unused= unready=
    [ -z "$WEB_ONLY" ] || restart=restart-server
    # These hosts have missed the end of an earlier pause.
    for id in $PAUSED; do
        configure "$id"
        change "$id" "$link; sync; totora-resume"
    done
    for id in $IDS; do
        if ! is_ready "$id"; then
            unready+=" $id"
        elif is_skipped "$id"; then
            unused=" $id$unused" # It surely gets no requests, while an edited balancer may use hosts that fail the probe.
        elif ! has_server "$id" || is_unusable "$id"; then
            unused+=" $id"
        else
            serving+=" $id"
        fi
    done

    if [ -z "$WEB_ONLY" ] && { [ -z "$unused$serving" ] || is_only_host; }; then
        # No other host can serve meanwhile, so restart-web would wait in vain.
        configure $IDS
        for id in $IDS; do probes[id]=$(probe_from_balancers "$id"); done
        for id in $IDS; do change "$id" "systemctl stop web; $link; sync; systemctl start web"; done
        wait_until_ready $IDS
        for id in $IDS; do
            check_restart "$id"
            enable_if_skipped "$id"
        done
    else
        # A host that serves may stop only when the others serve too.
        for id in $unready $unused $serving; do
            echo "Restarting host $id with release $release."
            configure "$id"
            probes[id]=$(probe_from_balancers "$id")
            # The balancer needs two checks before it uses the host again.
            change "$id" "$restart $link; sleep 3" || fail_with_log "$id"
            check_restart "$id"
            enable_if_skipped "$id"
        done
    fi
}

# Restarts all hosts with the release, and ends any pause.
switch_hosts() {
    local id used
    disable_skipped
    if [ "$PAUSED" = "$IDS" ]; then switch_paused_site; else switch_serving_site; fi
    PAUSED=
    for id in $IDS; do
        # This is only a warning, because a sound worker may also end, for example during an election.
        [ -z "$(value_of "$id" WORKER)" ] || on "$id" "systemctl show -p NRestarts totora-worker | grep -qx NRestarts=0" ||
            echo "The worker of host $id has ended since its start: see 'journalctl -u totora-worker' there." >&2
        if [ -n "$WEB_ONLY" ]; then
            used=$(on "$id" "readlink $NODE_PROCESS/cwd")
            echo "Node $id still uses release ${used##*/}, so keep that folder."
        fi
    done
    for id in $SKIP; do
        if [ -s balancers ]; then echo "Host $id gets no requests."; else echo "Keep host $id out of your balancer."; fi
        echo "When it is back, run: ./upload.sh $release && ./switch.sh $release"
    done
}
