#!/usr/bin/env bash
# Test totora with Python for Windows under Wine. Everything but Wine itself is installed into build/windows.
#   tools/windows.sh                install what is missing, and run the tests
#   tools/windows.sh python ...     run that Python with these arguments, after the installation
set -euo pipefail

root=$(cd "$(dirname "$0")/.." && pwd)
home=$root/build/windows
python=$home/python
packages=$python/Lib/site-packages
version=3.15

export WINEPREFIX="$home/wine" WINEDEBUG=-all
# Without these, Wine offers to download .NET and a browser, and adds entries to the menu of the desktop.
export WINEDLLOVERRIDES='mscoree=;mshtml=;winemenubuilder.exe='
export WINEPATH="Z:$python;Z:$python/Library/bin"
# The programs find the server of Wine in this directory, so it must not change when a test sets its own.
export TMPDIR="$home/tmp"

if [ "${1-}" = python ]; then
    shift
    exec wine "$python/python.exe" "$@"
fi
cd "$root"

say() {
    printf '%-9s %s\n' windows "$1"
}

fail() {
    printf 'error: %s\n' "$1" >&2
    exit 1
}

install_wine() {
    [ "$(id -u)" -eq 0 ] && command -v apt-get >/dev/null ||
        fail 'Wine is missing. On Debian and Ubuntu: sudo apt-get install --no-install-recommends wine wine64'
    say 'install Wine'
    apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get install -qq -y --no-install-recommends wine wine64 >/dev/null
}

install_python() {
    command -v micromamba >/dev/null ||
        fail 'micromamba is missing. It installs Python for Windows from conda-forge: put it on PATH, and try again'
    say "install Python $version for Windows"
    micromamba create --yes --quiet --prefix "$python" --platform win-64 --override-channels --channel conda-forge \
        "python=$version" >/dev/null || fail "micromamba cannot install Python $version for Windows"
}

pip_install() {
    .venv/bin/python -m pip --disable-pip-version-check install --quiet --no-deps --no-compile --upgrade \
        --target "$packages" "$@"
}

install_packages() {
    say 'install the packages of requirements/test.txt'
    # pip would evaluate the markers for Linux. Windows needs all packages except uvloop.
    awk '/^[^ ]/ { skips = /^uvloop==/; sub(/ ;.*\\$/, " \\") } !skips' requirements/test.txt >"$home/requirements.txt"
    pip_install --platform win_amd64 --python-version "$version" --only-binary :all: --require-hashes \
        --requirement "$home/requirements.txt"
    pip_install --no-build-isolation --no-index --editable .
}

[ "$(uname -sm)" = 'Linux x86_64' ] || fail 'this needs Linux on x86-64, because Wine does not emulate a processor'
mkdir -p "$TMPDIR"
command -v wine >/dev/null || install_wine
if [ ! -f "$python/python${version/./}.dll" ]; then
    rm -rf "$python" "$home/installed"
    install_python
fi
if ! cat requirements/test.txt pyproject.toml | cmp -s - "$home/installed"; then
    install_packages
    cat requirements/test.txt pyproject.toml >"$home/installed"
fi
# The server of Wine ends a few seconds after its last program.
trap 'wineserver --wait' EXIT
[ -d "$WINEPREFIX" ] || wine winecfg -v win10 >/dev/null 2>&1

export LARGE=0
mapfile -t chosen < <(grep -v '^#' tests/windows/chosen.txt)
say 'tests under Wine'
# Python for Windows cannot use all kinds of standard streams of Linux, but it can use pipes.
true | tools/windows.sh python -m pytest -q -p no:cacheprovider -m 'not release' "${chosen[@]}" 2>&1 | cat
say 'Windows together with Linux'
.venv/bin/python -m pytest -q tests/windows/with_linux.py
