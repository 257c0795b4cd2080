#!/bin/bash
# ./balance.sh HOST CERTIFICATE KEY
# Installs HAProxy on HOST, with haproxy.cfg and the certificate of your site.
set -euo pipefail
. ./common.sh
[[ $# = 3 && $1 != -* ]] && [ -s "$2" ] && [ -s "$3" ] || fail "name a host, and the certificate and key of your site"
balancer=root@$1

ssh "$balancer" "command -v haproxy >/dev/null || { apt-get -qq update && apt-get -qq install haproxy; }"

# HAProxy checks the new files in a folder of their own, so a mistake cannot harm its next start.
awk 1 "$2" "$3" | ssh "$balancer" "umask 077; mkdir -p /etc/haproxy/new; cat >/etc/haproxy/new/site.pem"
{
    cat haproxy.cfg
    for id in $IDS; do
        # FIRST lacks a SERVER only if all hosts do. Another program then serves, such as one in an edited web.service.
        if has_server "$FIRST" && ! has_server "$id"; then continue; fi
        echo "    server host$id $(host_of "$id"):8000$(! is_skipped "$id" || echo ' disabled')"
    done
} | ssh "$balancer" "set -e; cd /etc/haproxy/new
    cat >haproxy.cfg
    haproxy -c -f /etc/haproxy/new/haproxy.cfg
    sync haproxy.cfg site.pem; mv haproxy.cfg site.pem ..; sync
    systemctl reload-or-restart haproxy"
grep -qsxF -- "$1" balancers || echo "$1" >>balancers
for id in $IDS; do is_skipped "$id" || check_from_balancers "$id"; done
