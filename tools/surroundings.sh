#!/bin/sh
# Puts the programs that tests/surroundings needs into build/surroundings. It needs no root, and changes nothing else.
#   agents    an environment with the tracing agents and uWSGI, from requirements/agents.txt
#   bundler   the same packages for PyInstaller, with Python from Debian 14: it needs a shared library, which conda's lacks
#   arm64     Python for arm64 from conda-forge, which needs micromamba, with Debian's C library and an emulator
# A part that cannot be installed is left out with a note. Its tests then report what they lack.
set -eu

top=$PWD/build/surroundings
version=3.15
pip=".venv/bin/python -m pip --disable-pip-version-check"
pinned='--quiet --no-deps --require-hashes --only-binary :all:'

# unpack ARCHITECTURE PACKAGE...: unpacks packages and their dependencies into $folder, with private lists of apt.
# If $suite is set, they come from that release of Debian.
unpack() {
    architecture=$1
    shift
    mkdir -p "$folder/apt/lists/partial" "$folder/apt/archives/partial"
    # Programs for this processor and this release use the libraries that the machine already has.
    installed=/dev/null
    [ "$architecture" != "$(dpkg --print-architecture)" ] || [ -n "${suite-}" ] || installed=/var/lib/dpkg/status
    # These hooks would work on the machine's own caches.
    printf '#clear APT::Update::%s;\n' Pre-Invoke Post-Invoke Post-Invoke-Success >"$folder/apt/settings"
    [ -z "${suite-}" ] || choose_suite
    private_apt update
    private_apt install --yes --download-only --reinstall --no-install-recommends "$@"
    for package in "$folder"/apt/archives/*.deb; do
        dpkg-deb --extract "$package" "$folder"
    done
    rm -r "$folder/apt"
}

# Lets the private apt take packages from $suite, at the mirror of this machine's own release.
choose_suite() {
    own_suite=$(. /etc/os-release && echo "$VERSION_CODENAME")
    mirror=$(apt-get indextargets --no-release-info --format '$(RELEASE) $(REPO_URI)' | sed -n "s/^$own_suite //p" | sed -n 1p)
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $suite main" >"$folder/apt/sources.list"
    printf 'Dir::Etc::SourceList "%s";\nDir::Etc::SourceParts "-";\n' "$folder/apt/sources.list" >>"$folder/apt/settings"
}

private_apt() {
    apt-get -qq -c "$folder/apt/settings" \
        -o "Dir::State=$folder/apt" -o "Dir::Cache=$folder/apt" -o "Dir::State::status=$installed" \
        -o "APT::Architecture=$architecture" -o "APT::Architectures=$architecture" -o Debug::NoLocking=1 "$@" >/dev/null
}

folder=$top/${1-}
case ${1-} in
'')
    printf '%-9s %s\n' setup 'build/surroundings: tracing agents, PyInstaller, uWSGI and Python for arm64'
    for part in agents bundler arm64; do
        rm -rf "${top:?}/$part"
        "$0" "$part" || echo "note: cannot install build/surroundings/$part, so its tests are left out" >&2
    done
    exit
    ;;
agents)
    .venv/bin/python -m venv --without-pip "$folder"
    $pip --python "$folder/bin/python" install $pinned --no-compile --requirement requirements/agents.txt
    ;;
bundler)
    # This Python needs the C library of its own release, so the test puts the whole folder usr in place of /usr.
    suite=forky
    unpack "$(dpkg --print-architecture)" "python$version" "libpython$version" bash binutils libc-bin
    $pip install $pinned --no-compile --requirement requirements/agents.txt --target "$folder/packages"
    ;;
arm64)
    micromamba create --yes --quiet --prefix "$folder/python" --platform linux-aarch64 --override-channels \
        --channel conda-forge --no-pyc "python=$version" >/dev/null
    unpack arm64 libc6
    awk '/^[^ ]/ { wanted = /^msgspec==/ } wanted' requirements/agents.txt >"$folder/msgspec.txt"
    $pip install $pinned --requirement "$folder/msgspec.txt" --target "$folder/packages" --python-version "$version" \
        --platform manylinux2014_aarch64 --platform manylinux_2_28_aarch64
    # Compiling the standard library in the emulator would take minutes.
    .venv/bin/python -m compileall -q -x 'site-packages|/test/|idlelib' "$folder/python/lib/python$version"
    # Newer packages have the dynamic loader only in usr/lib.
    [ -e "$folder/lib" ] || ln -s usr/lib "$folder/lib"
    (folder=$folder/emulator && unpack "$(dpkg --print-architecture)" qemu-user)
    ;;
*)
    sed -n '2,5s/^# //p' "$0" >&2
    exit 2
    ;;
esac
touch "$folder/ready"
