"""Executes a command in a process state that is described by a dictionary: python caller.py STATE COMMAND...

With the key `terminal`, it acts like a shell: the command is a foreground job, and is continued if it is suspended.
"""

import ast
import fcntl
import os
import resource
import signal
import sys
import termios


def start_job():
    """Return in the process of the job. The parent reports what happens to it."""
    fcntl.ioctl(0, termios.TIOCSCTTY, 0)
    signal.signal(signal.SIGTTOU, signal.SIG_IGN)
    if not (job := os.fork()):
        os.setpgid(0, 0)
        os.tcsetpgrp(0, os.getpid())
        return
    while os.WIFSTOPPED(status := os.waitpid(job, os.WUNTRACED)[1]):
        os.killpg(job, signal.SIGCONT)
        os.write(1, b"<was suspended>")
    code = os.waitstatus_to_exitcode(status)
    os.write(1, b"<wrapper ended with %d>" % (code if code >= 0 else 128 - code))
    signal.pause()  # The end of this process would hang up the terminal.


def main():
    state, command = ast.literal_eval(sys.argv[1]), sys.argv[2:]
    if state.get("terminal"):
        start_job()
    for number in signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}:
        signal.signal(number, signal.SIG_IGN if number in state.get("ignored", ()) else signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, state.get("blocked", ()))
    os.umask(state.get("umask", 0o022))
    for number in state.get("opened", ()):
        os.dup2(os.open("input", os.O_RDONLY), number)
    for number in state.get("closed", ()):
        os.close(number)
    for name, soft in state.get("limits", {}).items():
        which = getattr(resource, name)
        resource.setrlimit(which, (soft, resource.getrlimit(which)[1]))
    os.execve(command[0], command, state["environ"])


if __name__ == "__main__":
    main()
