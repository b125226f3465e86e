"""The monitor, a small process that supervises one task and survives restarts of swarmd.

The agent starts a single spawner process (main.py). The spawner reads one task directory per line
from stdin, forks a monitor for each, and exits when stdin closes. A fork takes 1 ms and shares
memory with the spawner. To keep it that cheap, this package imports no other part of swarm and no
slow modules.

A monitor runs in its own session and is its task's subreaper, so it also reaps the task's orphans.
It holds a lock on the file `lock`, reads `launch.json`, and writes these files to the task's
directory:

    monitor.json  {"pid", "start_time", "boot"} of the monitor
    child.json    {"pid", "start_time", "boot"} of a plain process, written before its exec
    started.json  {"pid", "start_time", "boot", "started_at_ns"}
    logs/N        one record per line: `<unix ns> <o|e> <F|P> <text>`, with P for a partial line.
                  The agent makes `logs` a link to a folder that outlives the task
    exit.json     {"exit_code", "finished_at_ns", "oom", "message"}, synced before the monitor exits

Clients connect to the socket `attach` and exchange frames (frames.py). The monitor sends WELCOME,
then STDOUT and STDERR, and disconnects when the task exits. Clients send STDIN, STDIN_END and SIZE.
A slow client blocks the task's output. With `attach_first`, output is held for up to HOLD_S until a
client connects. If such a task has no TTY, its stdin closes on STDIN_END or when the last client
disconnects.

The spawner prints `forked <pid> <directory>` to stdout. The monitor prints `settled <directory>`
there once the task has started or failed to start.
"""
