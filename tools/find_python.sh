#!/bin/sh
# Print the command of a Python that is new enough for totora and can create virtual environments, or say how to get one.
# PYTHON=... names the interpreter. Without it, the script tries python3 and python3.15.
set -eu

candidates=${PYTHON:-python3 python3.15}
without_venv=
for candidate in $candidates; do
    "$candidate" -c 'import sys; sys.exit(sys.version_info < (3, 15))' 2>/dev/null || continue
    if "$candidate" -c 'import ensurepip, venv' 2>/dev/null; then
        echo "$candidate"
        exit
    fi
    without_venv=${without_venv:-$candidate}
done

if [ -n "$without_venv" ]; then
    package=$("$without_venv" -c 'import sys; print("python3.%d-venv" % sys.version_info[1])')
    echo "error: $without_venv cannot create virtual environments: its module 'venv' or 'ensurepip' is missing."
    echo "       On Debian and Ubuntu: apt-get install $package"
else
    echo "error: totora needs Python 3.15 or newer, and found none among: $candidates"
    echo "       Install it from https://www.python.org/downloads/, or with one of these commands:"
    echo "           uv python install 3.15"
    echo "           micromamba create --prefix ~/python3.15 --channel conda-forge python=3.15"
    echo "       If python3.15 is then not on your PATH, name it: make PYTHON=/path/to/python3.15"
fi >&2
exit 1
