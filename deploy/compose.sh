#!/bin/bash
# ./compose.sh ID ARGUMENTS...
# Runs docker compose with compose-site.yaml, for the host of that node. docs/guide/docker.md has the steps.
set -euo pipefail
# common.sh closes the input, through which a container may get a file.
exec 3<&0
. ./common.sh
NODE_ID=${1-}
grep -qxF -- "$NODE_ID" <<<"$IDS" || fail "first name a node of TOTORA_NODES, as in ./compose.sh 1 ps"
NODE_ADDRESS=$(address_of "$NODE_ID") NODE_HOST=$(host_of "$NODE_ID")

# These are the ranges of RFC 1918, and that of RFC 6598, which some VPNs use.
private='^(10\.[0-9]+|172\.(1[6-9]|2[0-9]|3[01])|192\.168|100\.(6[4-9]|[7-9][0-9]|1[01][0-9]|12[0-7]))(\.[0-9]+){2}$'
[[ $NODE_HOST =~ $private ]] ||
    fail "$NODE_HOST in TOTORA_NODES must be a private IPv4 address, because ufw does not protect Docker's ports"

[ -f "certs/node-$NODE_ID.key" ] || fail "run totora certs node-$NODE_ID first"
NODE_CA=$(cat certs/ca.pem)
NODE_CERT=$(cat "certs/node-$NODE_ID.pem")
NODE_KEY=$(cat "certs/node-$NODE_ID.key")
NODE_RESTIC=$([ ! -e restic.env ] || cat restic.env)
NODE_COPY_SCRIPT=$(cat host/totora-copy-backups)
NODE_SPACE_SCRIPT=$(cat host/totora-backup-space)
export NODE_ID NODE_ADDRESS NODE_HOST NODE_CA NODE_CERT NODE_KEY NODE_RESTIC NODE_COPY_SCRIPT NODE_SPACE_SCRIPT
exec docker --host "ssh://root@$NODE_HOST" compose --file compose-site.yaml --env-file environment "${@:2}" <&3
