"""Lets the scripts really set up a host, whose root is a folder."""

import re

STAND_INS = r"""
id() { :; }
sync() { :; }
systemctl() { :; }
dpkg() { echo "$@" >>"$PACKAGES"; }
install() { command install $(echo "$@" | sed 's/-[og] totora//g'); }
"""
"""They keep `install.sh` from changing the users, units and packages of this machine."""


def on_host(root, text):
    return re.sub(r"(?<![\w/])(?=/(?:etc|opt|run|srv|var|usr/local)/)", str(root), text)


def configure(desk, root, stand_ins=""):
    """Set up host 1 in this folder, as `switch.sh` does. stand_ins: further functions for `install.sh`."""
    for name in "etc/profile.d", "etc/systemd/system", "usr/local/sbin", "opt", "run", "srv/shop":
        (root / name).mkdir(parents=True)
    for script in (desk.folder / "host").iterdir():
        functions = STAND_INS + stand_ins if script.name == "install.sh" else ""
        script.write_text(functions + on_host(root, script.read_text()))
    install_again(desk, root)


def install_again(desk, root, code=0):
    desk.run(
        f'export PACKAGES={root}/packages; . ./common.sh; on() {{ sh -ec "$2"; }}; configure 1', code=code
    )
