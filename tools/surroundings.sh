#!/bin/sh
# Puts the programs that tests/surroundings needs into build/surroundings. It needs no root, and changes nothing else.
#   agents    an environment with the tracing agents, from requirements/agents.txt
#   bundler   the same packages for PyInstaller, with Debian's Python: it needs a shared library, which conda's lacks
#   uwsgi     Debian's uWSGI, with its plug-in for Python
#   arm64     Debian's Python for arm64, and an emulator
# A part that cannot be installed is left out with a note. Its tests then report what they lack.
set -eu

top=$PWD/build/surroundings
pip=".venv/bin/python -m pip --disable-pip-version-check"
pinned='--quiet --no-deps --require-hashes --only-binary :all:'

# unpack ARCHITECTURE PACKAGE...: unpacks packages and their dependencies into $folder, with private lists of apt.
unpack() {
    architecture=$1
    shift
    mkdir -p "$folder/apt/lists/partial" "$folder/apt/archives/partial"
    # Programs for this processor use the libraries that the machine already has.
    installed=/dev/null
    [ "$architecture" != "$(dpkg --print-architecture)" ] || installed=/var/lib/dpkg/status
    # These hooks would work on the machine's own caches.
    printf '#clear APT::Update::%s;\n' Pre-Invoke Post-Invoke Post-Invoke-Success >"$folder/apt/no-hooks"
    private_apt update
    private_apt install --yes --download-only --reinstall --no-install-recommends "$@"
    for package in "$folder"/apt/archives/*.deb; do
        dpkg-deb --extract "$package" "$folder"
    done
    rm -r "$folder/apt"
}

private_apt() {
    apt-get -qq -c "$folder/apt/no-hooks" \
        -o "Dir::State=$folder/apt" -o "Dir::Cache=$folder/apt" -o "Dir::State::status=$installed" \
        -o "APT::Architecture=$architecture" -o "APT::Architectures=$architecture" -o Debug::NoLocking=1 "$@" >/dev/null
}

# install_msgspec PROCESSOR: installs the pinned version for Debian's Python, which may differ from that of .venv.
install_msgspec() {
    awk '/^[^ ]/ { wanted = /^msgspec==/ } wanted' requirements/agents.txt >"$folder/msgspec.txt"
    $pip install $pinned --requirement "$folder/msgspec.txt" --target "$folder/packages" \
        --platform "manylinux2014_$1" --platform "manylinux_2_28_$1" \
        --python-version "$(/usr/bin/python3 -c 'import platform; print(platform.python_version())')"
}

folder=$top/${1-}
case ${1-} in
'')
    printf '%-9s %s\n' setup 'build/surroundings: tracing agents, PyInstaller, uWSGI and Python for arm64'
    for part in agents bundler uwsgi arm64; do
        rm -rf "${top:?}/$part"
        "$0" "$part" || echo "note: cannot install build/surroundings/$part, so its tests are left out" >&2
    done
    exit
    ;;
agents | bundler)
    python=.venv/bin/python
    [ "$1" = agents ] || python=/usr/bin/python3
    "$python" -m venv --without-pip "$folder"
    $pip --python "$folder/bin/python" install $pinned --no-compile --requirement requirements/agents.txt
    ;;
uwsgi)
    unpack "$(dpkg --print-architecture)" uwsgi-core uwsgi-plugin-python3
    install_msgspec "$(uname -m)"
    ;;
arm64)
    unpack arm64 python3
    install_msgspec aarch64
    # Compiling the standard library in the emulator would take minutes.
    /usr/bin/python3 -m compileall -q "$folder"/usr/lib/python3.*/
    # Newer packages have the dynamic loader only in usr/lib.
    [ -e "$folder/lib" ] || ln -s usr/lib "$folder/lib"
    (folder=$folder/emulator && unpack "$(dpkg --print-architecture)" qemu-user)
    ;;
*)
    sed -n '2,6s/^# //p' "$0" >&2
    exit 2
    ;;
esac
touch "$folder/ready"
