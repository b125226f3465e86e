#!/bin/sh
# Join the machine NAME to the cluster, with a token from the manager FIRST.
#   join.sh FIRST FIRST_ADDRESS NAME ADDRESS
set -eu
first=$1 manager=$2 name=$3 address=$4
reach=$(dirname "$0")/reach
# This runs after each `vagrant up`, and FIRST may be off when a member returns.
state=$("$reach" on "$name" sh -c 'systemctl start swarmd && swarmctl info --format "{{.Swarm.LocalNodeState}}"')
[ "$state" = inactive ] || exit 0
token=$("$reach" on "$first" swarmctl swarm join-token --quiet "${name%-*}")
printf '%s\n' "$token" |
    "$reach" on "$name" swarmctl swarm join --advertise-addr "$address" --token - "$manager"
