#!/bin/sh
# Run a shop with PostgreSQL, and cut the power of the machine that has the database and leads the cluster.
# Run this after `vagrant up`, with the same variables. `vagrant up NAME` brings the machine back.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
exec python3 -u "$here/../deploy/demo/story.py" "$here/reach"
