# Checks the file crontab as Debian's cron will read it in /etc/cron.d. Run it with LC_ALL=C.
# After one wrong line, cron runs no job of the file. This program names each such line, and then fails.

function warn(text) { print "line " NR " of crontab " text >"/dev/stderr" }
function refuse(text) { warn(text); has_failed = 1 }

# Whether this number or name is allowed in the time field with this position.
function is_value(text, field) {
    if (text ~ /^[0-9]+$/) return text + 0 >= LOW[field] && text + 0 <= HIGH[field]
    return index(NAMES[field], " " text " ")
}

# Whether this field is a list of values and ranges. Only a range or * may have a step.
function is_time(field,    rest, parts, ends, count) {
    rest = "," tolower($field)
    # cron skips whatever else follows the list, such as the #2 of other schedulers.
    while (sub(/^,/, "", rest)) {
        if (!match(rest, "^([*]|[a-z0-9]*-[a-z0-9]*)(/[a-z0-9]*)?") && !match(rest, "^[a-z0-9]+/?")) return 0
        count = split(substr(rest, 1, RLENGTH), parts, "/")
        rest = substr(rest, RLENGTH + 1)
        if (count > 1 && parts[2] !~ /^0*[1-9][0-9]*$/) return 0
        count = split(parts[1], ends, "-")
        if (parts[1] != "*" && !(is_value(ends[1], field) && is_value(ends[count], field))) return 0
    }
    return 1
}

function check_job(    field, user, command) {
    if ($1 ~ /^@/ && $1 !~ /^@(reboot|yearly|annually|monthly|weekly|daily|midnight|hourly)$/)
        return refuse("has the unknown schedule " $1 ": write @daily or the like, or five time fields")
    if ($1 !~ /^[@*0-9]/) return refuse("is neither a job nor a variable: write NAME=value or NAME=\"\" without export, or " JOB)
    for (field = 1; field <= 5 && $1 !~ /^@/; field++)
        if (!is_time(field))
            return refuse("has '" $field "' as its " UNIT[field] ": use " LOW[field] " to " HIGH[field] ", * or */2 in " JOB)
    field = $1 ~ /^@/ ? 2 : 6
    user = $field
    for (command = $0; field > 0; field--) sub(/^[ \t]*[^ \t]+/, "", command)
    if (user ~ /^(as-service|cd)$/ || user !~ /^[0-9]*[A-Za-z_][A-Za-z0-9_.@$-]*$/ || command == "")
        return refuse("lacks a user or a command after its time: write " JOB ", with plain spaces")
    if (length(command) > 999) return refuse("has a command of over 998 bytes: move it into a script")
    if (user != "root" && user != "totora")
        warn("runs as the user " user ": unless each host has that user, put root before the command, or no job will run")
    gsub(/\\./, "", command)
    if (command ~ /%/) warn("has a %, at which cron ends the command: write \\% unless the rest is meant as its input")
}

BEGIN {
    split("minute,hour,day of the month,month,day of the week", UNIT, ",")
    split("0 0 1 1 0", LOW)
    split("59 23 31 12 7", HIGH)
    NAMES[4] = " jan feb mar apr may jun jul aug sep oct nov dec "
    NAMES[5] = " sun mon tue wed thu fri sat "
    JOB = "a job such as '0 3 * * * root as-service COMMAND'"
}
/^[ \t]*#.*\r./ { warn("is a comment that hides lines after a carriage return: save the file with LF") }
/^[ \t]*(#|$)/ { next }
/\r/ { refuse("has a carriage return: save the file with LF, not with the CRLF of Windows"); next }
index($0, "\357\273\277") == 1 { refuse("begins with a byte order mark: save the file as UTF-8 without BOM"); next }
# A variable. Its name and its value may have quotes, and an empty value needs them.
/^[ \t]*([^ \t="'][^ \t=]*|"[^"=]*"|'[^'=]*')?[ \t]*=[ \t]*([^ \t"'].*|"[^"]*"|'[^']*')[ \t]*$/ {
    # cron cuts a longer line, which then lacks its closing quote.
    if (length($0) > 998 && /^[^=]*=[ \t]*["']/) refuse("has over 998 bytes: move that variable into environment")
    next
}
{ check_job() }
END { exit has_failed }
