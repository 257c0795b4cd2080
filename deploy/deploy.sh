#!/bin/bash
# ./deploy.sh RELEASE
# Takes a backup, runs the migrations of an uploaded release, and switches the hosts to it.
set -euo pipefail
. ./common.sh
release=${1-}
require_release "$release"

configure "$FIRST"
on "$FIRST" totora-backup
migrate "/srv/releases/$release"
exec ./switch.sh "$release"
