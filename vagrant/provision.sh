#!/bin/sh
# Install swarm. With --init, also create the cluster. Vagrant runs this as root on each machine.
#   provision.sh ADDRESS [--init]
set -eu
address=$1
shift
deploy=/opt/swarm-source/deploy
settings=/etc/swarm/swarmd.toml

# A busy machine with an emulated CPU is silent for seconds, so the others must wait longer for it.
is_emulated() { [ "$(systemd-detect-virt)" = qemu ]; }

if is_emulated && [ ! -e $settings ]; then
    install -D -m 644 $deploy/swarmd.toml $settings
    printf '%s\n' 'election-ticks = 100' 'heartbeat-ticks = 10' >>$settings
fi
$deploy/install.sh --advertise-addr "$address" "$@"
if is_emulated && [ "${1:-}" = --init ]; then
    swarmctl swarm update --dispatcher-heartbeat 10s
fi
