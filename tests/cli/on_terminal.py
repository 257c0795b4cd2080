"""Runs `totora` with its standard input as the controlling terminal, so that Ctrl-C there sends a signal."""

import fcntl
import os
import termios

from totora.cli.main import main

if __name__ == "__main__":
    os.setsid()
    fcntl.ioctl(0, termios.TIOCSCTTY, 0)
    main()
