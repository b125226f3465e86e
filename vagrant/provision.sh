#!/bin/sh
# Install swarm. With --init, also create the cluster. Vagrant runs this as root on each machine.
#   provision.sh ADDRESS [--init]
set -eu
address=$1
shift
exec /opt/swarm-source/deploy/install.sh --advertise-addr "$address" "$@"
