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

# The quickstart uses this folder too, perhaps without root.
[ -d "$root/.state" ] || { mkdir "$root/.state" && chown --reference "$root" "$root/.state"; }
SWARM_LOCAL_DIR=$(mktemp -d "$root/.state/demo.$$.XXX")
export SWARM_LOCAL_DIR
trap 'rmdir "$SWARM_LOCAL_DIR" 2>/dev/null || [ ! -e "$SWARM_LOCAL_DIR" ] || swarmctl local down >/dev/null' EXIT
trap 'exit 130' HUP INT TERM

echo "Starting three nodes on this machine"
said=$(swarmctl local up --managers 3 --workers 0)
case $said in *"runtime demo"*)
    printf '%s\n' "The demo needs containers, and this machine can't run them." "$(echo "$said" | head -n 1)" >&2
    exit 1
esac
reach=$root/deploy/demo/reach
"$reach" on manager-1 swarmctl pull --quiet postgres:17 >/dev/null || "$reach" on manager-1 deploy/demo/make-images
python -u "$root/deploy/demo/story.py" "$reach"
