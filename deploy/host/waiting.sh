# How the scripts wait for nodes, both on your computer and on the hosts.

# What totora health says while a node does work that grows with its data. A release that you go
# back to may have an earlier totora, so the scripts rely on these words and not on an option.
BUSY='it reads and checks its data|entries are not executed yet|the state is being compared'
# The same of totora status --can-stop.
BUSY=$BUSY'|entry behind|entries behind|its state is being compared'

# wait_for COMMAND...: repeats one of these checks until it succeeds, for WAIT_S seconds.
# While a node is busy, that time does not count, for at most BUSY_S seconds in total.
# Neither count starts again, so the wait also ends if a node keeps crashing in its work.
wait_for() {
    local why now_s checked_s="$(date +%s)" failed_s=0 busy_s=0 next_line_s=0
    until why=$("$@" 2>&1); do
        now_s=$(date +%s)
        if [ "$busy_s" -lt "${BUSY_S:-7200}" ] && echo "$why" | grep -E "$BUSY" >/dev/null; then
            busy_s=$((busy_s + now_s - checked_s))
            if [ "$busy_s" -ge "$next_line_s" ]; then
                echo "Waiting for a busy node, $busy_s s so far (BUSY_S=0 in environment skips this):"
                printf '%s\n' "$why"
                next_line_s=$((busy_s + 10))
            fi
            [ "$busy_s" -lt "${BUSY_S:-7200}" ] || echo "BUSY_S has passed, so that node now counts as broken."
        else
            failed_s=$((failed_s + now_s - checked_s))
            [ "$failed_s" -lt "${WAIT_S:-60}" ] || { printf '%s\n' "$why" >&2; return 1; }
        fi
        checked_s=$now_s
        sleep 1
    done
}
