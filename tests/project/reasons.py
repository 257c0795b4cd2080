"""Asks the scripts in deploy/ what the output of a command means."""

import subprocess

from tests.machinery.pages import ROOT


def script_finds(output):
    """The reasons that `has_reason` finds in this output."""
    script = """. deploy/host/waiting.sh
        for each in busy restarting last_original; do ! has_reason $each "$1" || echo $each; done"""
    return subprocess.check_output(["sh", "-c", script, "sh", output], cwd=ROOT, text=True).split()
