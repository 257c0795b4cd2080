"""The recipe that copies the backups to S3. The scripts really set up a host, whose root is a folder."""

import json
import re
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.deploy.folder_host import configure, on_host
from tests.deploy.page import FOR_DJANGO
from tests.machinery.hosts import done
from tests.machinery.pages import ROOT, Terminal, block, guide
from totora.types import format_address

pytestmark = pytest.mark.slow

PAGE = guide("backup")
SETTINGS = block(PAGE, "ini", "RESTIC_REPOSITORY")
PROGRAMS = ROOT / "build/s3/bin"
MARKS = [] if PROGRAMS.exists() else [pytest.mark.lacks("restic and S3, which `tools/setup.sh s3` installs")]


@pytest.mark.parametrize(("is_wanted", "code"), [(False, 0), (True, 0), (True, 3)])
def test_host_with_the_file_copies_each_night_and_fails_with_restic(desk, tmp_path, is_wanted, code):
    desk.write("environment", FOR_DJANGO + "AWS_SESSION_TOKEN=of-the-application")
    if is_wanted:
        desk.write("restic.env", SETTINGS)
    configure(desk, tmp_path)
    assert ("restic" in (tmp_path / "packages").read_text()) == is_wanted
    assert [each.stat().st_mode & 0o777 for each in tmp_path.glob("etc/totora/restic.env")] == [
        0o600
    ] * is_wanted

    programs = tmp_path / "srv/shop/.venv/bin"
    programs.mkdir(parents=True)
    for name, text in ("totora", ""), ("restic", f"env; exit {code}"):
        (programs / name).write_text(f"#!/bin/sh\n{text}")
        (programs / name).chmod(0o755)
    printed = desk.run(f"PATH={programs}:$PATH ../usr/local/sbin/totora-nightly", code=min(code, 1))
    assert ("RESTIC_PASSWORD=your-password" in printed) == is_wanted
    assert "of-the-application" not in printed


@pytest.mark.parametrize("programs", [pytest.param(PROGRAMS, marks=MARKS, id="restic")])
def test_latest_copy_has_the_newest_backup_whichever_host_copies_last(desk, tmp_path, programs):
    """The later hosts have only an old backup and an unfinished one, and no backup at all."""
    path = f"export PATH={programs}:$PATH RESTIC_CACHE_DIR=cache"
    desk.write("environment", FOR_DJANGO)
    desk.write("restic.env", f"RESTIC_REPOSITORY='{tmp_path}/copies'\nRESTIC_PASSWORD='secret'\n")
    configure(desk, tmp_path)
    desk.run(f"{path}; {block(PAGE, 'sh', 'restic init')}")
    old, new = "2026-01-01T031500Z.backup", "2026-01-11T031500Z.backup"
    folder = tmp_path / "var/backups/totora"
    folder.mkdir(parents=True, exist_ok=True)
    for names in [old, new], [old, "2026-01-12T031500Z.backup.tmp"], ["last.backup"]:
        for name in names:
            (folder / name).write_text("rows")
        desk.run(f"{path}; ../usr/local/sbin/totora-copy-backups")
        for name in names:
            (folder / name).unlink()
    assert new in desk.run(f"{path}; {block(PAGE, 'sh', 'restic ls')}")


EXPANDED = [
    *("k7$Vq2", '"k7$Vq2"', "$Vq2", "k7$9Vq2", "k7$$Vq2", "k7$#Vq2", "k7$@Vq2", "k7${Vq2}", "${k7}Vq2"),
    *("'k7'$Vq2", '"k 7$Vq2"', "\"k'7$Vq2'\"", '"k(7"$Vq2', r"k\$7$Vq2", r"k7\\$Vq2", r"k7\Vq2"),
    *("k7`:`Vq2", "k7$(:)Vq2", "~/Vq2", r"k7\%Vq2", "k7$'Vq2'", "k7:~/Vq2", "k7;#Vq2", "k7&Vq2"),
]
INTENDED = [
    *("'k7$Vq2'", r"k7\$Vq2", r'"k7\$Vq2"', r'"k7\Vq2"', r"'it'\''s$a'", '"two words"', "a!b^c#d~/"),
    *("k7$", '"k7$"', "k7$%", "a # not $b", "'a' B=$HOME", "a;B=$HOME", "a\n# RESTIC_PASSWORD=k7$Vq2"),
    *("$(cat password)", '"$(cat "$HOME/password")" # a', "`cat password`", '"${SECRET}"'),
]


def test_password_that_the_shell_changes_gets_only_a_warning(desk):
    def warns(value, start=""):
        desk.write("restic.env", f"{start}RESTIC_PASSWORD={value}\n")
        printed = desk.run("set -euo pipefail; . ./common.sh")
        assert "Vq2" not in printed
        return "restic.env" in printed

    assert list(filter(warns, EXPANDED + INTENDED)) == EXPANDED
    assert warns("k7$Vq2", "export ")
    assert warns("k7$Vq2", "A=1 ")


@pytest.mark.parametrize("programs", [pytest.param(PROGRAMS, marks=MARKS, id="restic")])
def test_advice_for_a_shortened_password_keeps_the_copies_readable(desk, programs):
    path = f"export PATH={programs}:$PATH RESTIC_CACHE_DIR=cache"
    desk.write("restic.env", "RESTIC_REPOSITORY=copies\nRESTIC_PASSWORD=k7$Vq2\n")
    desk.run(f"{path}; {block(PAGE, 'sh', 'restic init')}")
    (advice,) = re.findall("'(.*)'", desk.run(". ./common.sh"))
    desk.run(f"{path}; echo 'k7$Vq2' | {advice}")
    desk.write("restic.env", "RESTIC_REPOSITORY=copies\nRESTIC_PASSWORD='k7$Vq2'\n")
    desk.run(f"{path}; set -a; . ./restic.env; restic snapshots")


@contextmanager
def seaweedfs(folder):
    """Run a server for S3 on loopback, with the keys of the page, and the read-only key `wrong`. Yields its URL."""
    folder.mkdir()
    keys = {"accessKey": "your-key-id", "secretKey": "your-secret-key"}
    user = {"name": "shop", "credentials": [keys], "actions": ["Admin"]}
    reader = {"name": "reader", "credentials": [keys | {"accessKey": "wrong"}], "actions": ["Read", "List"]}
    (folder / "users.json").write_text(json.dumps({"identities": [user, reader]}))
    names = [f"{part}.port{kind}" for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")]
    addresses = dict(zip(names, free_addresses(len(names)).values(), strict=True))
    options = f"""-ip={addresses["s3.port"][0]} -dir=. -master.telemetry=false -master.volumeSizeLimitMB=16 -volume.max=50
        -filer.localSocket=filer.sock -s3 -s3.config=users.json -s3.localSocket=s3.sock -s3.port.iceberg=0"""
    ports = [f"-{name}={port}" for name, (_, port) in addresses.items()]
    url = f"http://{format_address(addresses['s3.port'])}"
    command = [PROGRAMS / "weed", "-logtostderr", "server", *options.split(), *ports]
    with subprocess.Popen(command, cwd=folder, env={"HOME": str(folder), "TMPDIR": str(folder)}) as server:
        try:
            eventually_in_thread("it answers", lambda: done(["curl", "--noproxy", "*", url]), 2 * HANG_S, 0.5)
            yield url
        finally:
            server.kill()
            for name, (_, port) in addresses.items():  # No option moves these sockets.
                Path(f"/tmp/seaweedfs-{name.split('.')[0]}-grpc-{port}.sock").unlink(missing_ok=True)


@pytest.mark.parametrize("server", [pytest.param(seaweedfs, marks=MARKS)])
def test_cluster_is_restored_from_s3_after_the_loss_of_its_host(desk, tmp_path, server):
    def follow(words):
        return terminal.run(f"(set -e; {on_host(root, block(PAGE, 'sh', words))})")

    root = tmp_path / "host"
    (address,) = map(format_address, free_addresses(1).values())
    start = f"totora run totora.sqlite.default:service --id 1 --data {root}/var/lib/totora/data >log 2>&1 &"
    sql = f"totora sql --timeout {HANG_S}"
    tls = {
        "TOTORA_TLS_CA": "certs/ca.pem",
        "TOTORA_TLS_CERT": "certs/node-1.pem",
        "TOTORA_TLS_KEY": "certs/node-1.key",
    }
    with (
        server(tmp_path / "s3") as url,
        Terminal(desk.folder, HOME=str(tmp_path), TOTORA_NODES=f"1={address}", **tls) as terminal,
    ):
        settings = SETTINGS.replace("https://s3.example.com", url)
        assert url in settings
        desk.write("restic.env", settings)
        desk.write("environment", f"{FOR_DJANGO}TOTORA_NODES=1={address}")
        terminal.run(
            f'PATH={PROGRAMS}:{root}/usr/local/sbin:$PATH; unset ${{!AWS_*}} ${{!RESTIC_*}}; ssh() {{ "${{@:2}}"; }}'
        )
        terminal.run(f"rm -r certs; totora certs node-1; {start}")
        terminal.run(
            f"""{sql} --write "CREATE TABLE guests (name); INSERT INTO guests VALUES ('Annabelle')" """
        )
        follow("restic init")
        configure(desk, root)
        (root / "srv/shop/.venv").symlink_to(Path(sys.executable).parents[1])

        for right, words in ("your-password", "wrong password"), ("your-key-id", "Access Denied"):
            (root / "etc/totora/restic.env").write_text(settings.replace(right, "wrong"))
            code, printed = terminal.attempt("totora-nightly")
            assert (code, words in printed) == (1, True), printed
        (root / "etc/totora/restic.env").write_text(settings)
        follow("totora-copy-backups")
        terminal.run(f"""{sql} --write "INSERT INTO guests VALUES ('Benedict')" """)
        terminal.run("totora-nightly")
        follow("restic forget")

        terminal.run(f"cp -r {root}/var/backups/totora volume")
        terminal.run(f"kill $!; wait; rm -r {root}")
        newest = max(re.findall(r"[^/]+\.backup", follow("restic ls")))
        fetch = re.sub(r"[^/]+Z\.backup", newest, block(PAGE, "sh", "restic dump"))
        restore = (
            f"totora restore monday.backup --data /var/lib/totora/data --id 1 --address {address} --write"
        )
        terminal.run(f"(set -ea; . ./restic.env; {on_host(root, fetch + restore)})")
        terminal.run(start)
        assert "Annabelle,Benedict" in terminal.run(f"{sql} 'SELECT group_concat(name) FROM guests'")
        copy_from_kubernetes(terminal, newest)


def copy_from_kubernetes(terminal, newest):
    """The folder `volume` has the backups of the pod."""
    copy = block(guide("discovery"), "sh", "restic").replace("/backups", "volume")
    fetch = "(set -a; . ./restic.env; restic dump latest /newest.backup)"
    terminal.run('unset ${!AWS_*} ${!RESTIC_*}; kubectl() { "${@:4}"; }')
    terminal.run(copy)
    for fault in f"truncate -s -1 volume/{newest}", "touch -d '31 hours ago' volume/*":
        terminal.run(f"rm -f volume/*; {fetch} >volume/{newest}; {fault}")
        assert terminal.attempt(copy)[0] != 0
    terminal.run(f"{fetch} | cmp - monday.backup")
