"""Starts, watches and stops the user's child processes.

A *command* here is a program that the user gives after `--`, not a command of a state machine. It is a *server* under
`totora run`, and a *job* under `totora lock`, `elect` and `once`.

- `children`: runs the commands of the user as child processes, under `supervisor.py`.
- `inherited`: what this process has inherited from its caller.
- `reloader`: `totora run --dev`: runs the node in a child process, and restarts it when its code changes.
- `server_probe`: asks the web server of `totora run` whether it serves requests.
- `server_start`: when the command of `totora run` may start, and which nodes it gets.
- `server_watch`: runs the command of `totora run`, and tells its node whether the command works.
- `supervisor`: runs a command, and stops its processes when totora asks for it or dies.
- `windows_children`: the part of `children` that `totora run --dev` needs, for Windows.
"""
