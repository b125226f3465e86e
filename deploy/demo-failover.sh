#!/bin/sh
# Run a shop with PostgreSQL on three nodes of this machine, and pull the plug of the database's node.
# Run this as root. It installs a node's system packages, and removes its cluster at the end.
set -eu
root=$(cd "$(dirname "$0")/.." && pwd)
if [ "$(id -u)" != 0 ]; then
    echo "A standby needs root. Run: sudo $0" >&2
    exit 1
fi
"$root/deploy/packages" </dev/null
"$("$root/deploy/python")" "$root/deploy/environment.py"
export PATH="$root/.venv/bin:$PATH"

# The cluster's data doesn't belong in /tmp, which is often in memory.
SWARM_LOCAL_DIR=$(mktemp -d "/var/tmp/swarm-demo.$$.XXXX")
export SWARM_LOCAL_DIR
trap 'rmdir "$SWARM_LOCAL_DIR" 2>/dev/null || [ ! -e "$SWARM_LOCAL_DIR" ] || swarmctl local down >/dev/null' EXIT
trap 'exit 130' HUP INT TERM

echo "Starting three nodes on this machine"
swarmctl local up --managers 3 --workers 0 >/dev/null
reach=$root/deploy/demo/reach
"$reach" on manager-1 swarmctl pull --quiet postgres:17 >/dev/null || "$reach" on manager-1 deploy/demo/make-images
python -u "$root/deploy/demo/story.py" "$reach"
