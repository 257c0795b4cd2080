# Which Python ./upload.sh gives to a new release. The interpreter also decides which SQLite the nodes use.

DEFAULT_VERSION=3.15
# The library with which the conda project installs packages. Its interface is not stable yet, so its version is fixed.
INSTALLER=py-rattler==0.30.2

# Prints the version in the file .python-version of the present folder, or nothing if there is no such file.
requested_version() {
    local version
    [ -e .python-version ] || return 0
    version=$(tr -d ' \t\r' <.python-version | sed -E '/^(#|$)/d' | sed -n 1p)
    [[ $version =~ ^3\.[0-9]+(\.[0-9]+)?$ ]] ||
        fail "the project's .python-version must begin with a version such as $DEFAULT_VERSION, not with '$version'"
    echo "$version"
}

# building_host FRESH_ID...: prints the host that installs a new release. That host should have the running release,
# whose Python the new one keeps. A host without a node, or one that a deploy has skipped, may have an older release.
building_host() {
    local id
    for id in $FIRST $IDS; do
        if [[ " $* " != *" $id "* ]] && ! is_skipped "$id"; then echo "$id"; return; fi
    done
    echo "$FIRST"
}

# has_version LINE VERSION: whether a line from PRINT_VERSIONS names that Python. 3.15.1 counts as 3.15.
has_version() { [[ $1 = "Python $2"[!0-9]* ]]; }

# choose_python ID [VERSION]: prints the path of the interpreter on that host, and installs it first if necessary.
choose_python() {
    local found version=${2:-$DEFAULT_VERSION}
    if [ -n "${HOST_PYTHON-}" ]; then
        [ -z "$NEWER_PYTHON" ] || fail "--newer-python cannot replace HOST_PYTHON: remove that variable from environment"
        found=$(on "$1" "'$HOST_PYTHON' $PRINT_VERSIONS") || fail "host $1 cannot run $HOST_PYTHON, which HOST_PYTHON names"
        [ -z "$2" ] || has_version "$found" "$2" || fail "HOST_PYTHON is $found, but .python-version asks for $2"
        echo "$HOST_PYTHON"
    elif [ -z "$NEWER_PYTHON" ] && has_version "$(running_versions "$1")" "$version"; then
        on "$1" "readlink -m /srv/shop/.venv/bin/python"
    else
        echo "Installing Python $version on host $1." >&2
        on_as "$1" upload "cd \$(mktemp -d -p /var/tmp); trap 'rm -r \$PWD' EXIT; umask 022; cat >install_python.py
            python3 -m venv installer
            installer/bin/pip install --quiet $INSTALLER >&2
            installer/bin/python install_python.py /srv/pythons $version '${CONDA_MIRROR:-conda-forge}'" <install_python.py ||
            fail "host $1 could not install Python $version. It needs PyPI and conda-forge for that." \
                "Without them, name an interpreter that all hosts have in environment, as in HOST_PYTHON=/usr/local/bin/python$DEFAULT_VERSION."
    fi
}

running_versions() { versions_in "$1" /srv/shop 2>/dev/null; }
