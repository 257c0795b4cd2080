"""`RunningHosts`: three hosts on which the scripts run real nodes and web servers, without root, ssh or systemd.

Each host is a folder with its own ports. `make test-hosts` runs the same scripts on real hosts.
"""

import shlex
import shutil
import subprocess
import sys
from contextlib import ExitStack

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.cli.shell import TOTORA, environment
from tests.deploy.desk import Desk
from tests.deploy.folder_host import STAND_INS, on_host
from tests.deploy.page import FOR_ALL, unit_command
from tests.machinery.hosts import IDS

SSH = r"""
shift $(($# - 2))
. "./host-${1#root@127.0.0.}/login"
# It edits the command like `on_own_host`. The script's last pause is for the balancer, so it ends with a request.
[ ! -e "$ROOT/down" ] || exit 255
# As with sshd, the command has a session of its own.
exec setsid --wait sh -c "$(printf '%s\n' "$2" | sed -E 's,(^|[^[:alnum:]_/}])(/(etc|opt|run|srv|var|usr/local)/),\1${ROOT:?}\2,g
    s,127\.0\.0\.1:8080,${MONITOR:?},g
    s,sleep 3$,wait-for-a-request,')"
"""

SYSTEMCTL = """
cd "$ROOT"
case $* in
"is-enabled --quiet web") test ! -e disabled ;;
"disable --quiet web") touch disabled ;;
"is-active --quiet web") test -e active ;;
"is-active web" | daemon-reload | "stop totora-worker") ;;
*" cron") exit 1 ;;
"kill --kill-whom=main --signal=URG web") kill -URG "$(cat pid)" ;;
"show --value -p MainPID web") cat pid ;;
"start web"* | "enable --now web")
    [ $1 != enable ] || rm -f disabled
    [ ! -e active ] || exit 0
    touch active
    (sh unit || true; rm -f pid active) </dev/null >>journal 2>&1 8<&- &
    ;;
"stop web")
    while [ -e active ]; do
        if [ -s pid ]; then kill "$(cat pid)"; rm -f pid; fi
        sleep 0.05
    done
    ;;
*) echo "the stand-in lacks systemctl $*" >&2; exit 1 ;;
esac
"""

PROGRAMS = {
    "ssh": SSH,
    "systemctl": SYSTEMCTL,
    "journalctl": 'tail -n 30 "$ROOT/journal"',
    "setpriv": 'shift 5; exec "$@"',
    "sync": "",
    "chown": "",
    # `start.sh` sends it a script with paths of the host.
    "sqlite3": f'sed "s, /var/, $ROOT/var/," | {shutil.which("sqlite3")} "$@"',
    "wait-for-a-request": 'cd "$ROOT"; rm -f served; while [ -e active ] && [ ! -e served ]; do sleep 0.05; done',
}
"""The stand-ins. They are files, because the scripts of a host run in `sh`, which inherits no functions."""


def on_own_host(text):
    """Let a script use the folder and the monitoring port of the host that runs it."""
    return on_host("${ROOT:?}", text).replace("127.0.0.1:8080", "${MONITOR:?}")


class RunningHosts(ExitStack):
    """The operator's folder and the hosts, which are stopped at the end of the block.

    variables: lines for the file `environment`. The server must listen on the port in UVICORN_PORT.
    probe: a path that the server answers.
    """

    def __init__(self, folder, variables, probe):
        super().__init__()
        self.desk = Desk(folder / "desk")
        ports = (port for _, port in free_addresses(3 * len(IDS)).values())
        # The scripts find a host by the address of its node, so these must differ.
        self.addresses = {id: f"127.0.0.{id}:{next(ports)}" for id in IDS}
        nodes = ",".join(f"{id}={address}" for id, address in self.addresses.items())
        self.web, self.monitor = ({id: f"127.0.0.1:{next(ports)}" for id in IDS} for _ in range(2))
        self.roots = {id: self.desk.folder / f"host-{id}" for id in IDS}
        # Later lines override those of the page, which would open a port on all addresses.
        own = f"TOTORA_NODES={nodes}\nEXTRA_OPTIONS='--drain 1 --settle 0.1'\nALERT=true\n"
        self.desk.write("environment", FOR_ALL + own + variables)
        for script in (self.desk.folder / "host").iterdir():
            functions = STAND_INS if script.name == "install.sh" else ""
            script.write_text(functions + on_own_host(script.read_text()))
        self._write_programs()
        for id in IDS:
            self._prepare(id, probe)

    def _write_programs(self):
        folder = self.desk.folder / "bin"
        folder.mkdir()
        for name, text in PROGRAMS.items():
            (folder / name).write_text(f"#!/bin/sh -e\n{text}\n")
            (folder / name).chmod(0o755)
        self._environment = environment(PATH=f"{folder}:{environment()['PATH']}")

    def _prepare(self, id, probe):
        root = self.roots[id]
        for name in "etc/profile.d", "etc/systemd/system", "usr/local/sbin", "opt", "run", "srv":
            (root / name).mkdir(parents=True)
        (root / "journal").touch()
        (root / "login").write_text(
            f"export ROOT={root} MONITOR={self.monitor[id]} UVICORN_PORT={self.web[id].partition(':')[2]}\n"
            f"export PATH={root}/usr/local/sbin:$PATH PACKAGES=/dev/null\n"
            f"export PROBE='--probe http://{self.web[id]}{probe}'\n"
        )
        unit = "echo $$ >pid; set -a; . /etc/totora/environment; PATH=/opt/totora/bin:$PATH; cd -P /srv/shop"
        (root / "unit").write_text(on_own_host(f"{unit}\nexec {unit_command()}"))

    def upload(self, release, files):
        """Leave on each host what `upload.sh` would, with the packages of the tests."""
        for root in self.roots.values():
            folder = root / f"srv/releases/{release}"
            folder.mkdir(parents=True)
            (folder / ".venv").symlink_to(sys.prefix)
            for name, text in (files | {".complete": ""}).items():
                (folder / name).write_text(text)

    def start(self, release):
        """Start an empty cluster with an uploaded release."""
        start = "configure $IDS; for id in $IDS; do on $id 'JOIN= systemctl start web'; done"
        self.start_with(release, f". ./common.sh; {start}; wait_until_ready $IDS")

    def start_with(self, release, commands):
        """Choose an uploaded release, start the cluster with these commands, and return their output."""
        self.callback(self._stop)
        self.run(f"rm -r certs; {shlex.join(TOTORA)} certs node-1 node-2 node-3")
        for root in self.roots.values():
            (root / "srv/shop").symlink_to(root / f"srv/releases/{release}")
        return self.run(commands)

    def _stop(self):
        self.run(
            'rm -f host-*/down; . ./common.sh; for id in $IDS; do on $id "systemctl stop web" & done; wait'
        )
        for id, root in self.roots.items():  # pytest shows this after a failure.
            sys.stdout.writelines(
                f"host {id}: {line}" for line in (root / "journal").read_text().splitlines(True)
            )

    def expect_no_requests(self):
        """Let the scripts go on after a restart without waiting for `note_request`."""
        self.desk.write("bin/wait-for-a-request", "#!/bin/sh\n")

    def note_request(self, id):
        """Tell the scripts that this host has served a request."""
        (self.roots[id] / "served").touch()

    def totora(self, words):
        """Run a command of totora on the first host, and return its output."""
        return self.run(f". ./common.sh; on 1 {shlex.quote(f'as-service totora {words}')}")

    def run(self, script, *, fails=False):
        """Run commands in the operator's folder, and return their output. If they must fail, that includes their errors."""
        ended = subprocess.run(
            ["bash", "-e", "-c", script],
            cwd=self.desk.folder,
            env=self._environment,
            capture_output=True,
            text=True,
            timeout=4 * HANG_S,
            check=False,
        )
        assert bool(ended.returncode) == fails, ended.stdout + ended.stderr
        return ended.stdout + ended.stderr * fails
