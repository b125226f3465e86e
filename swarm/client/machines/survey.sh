# shellcheck shell=sh
# Describe this machine as lines of KEY=VALUE for survey.py, and change nothing.
# $1 is the text of deploy/python. A minimal Debian has neither Python nor `ip`.
set +e
# Release the install lock, for which machine.py has only waited.
exec 2>/dev/null 9<&-

has() { command -v "$1" >/dev/null; }
# swarmd also reads a file that has a byte order mark, or is in UTF-16.
read_setting() {
    tr -d '\000' </etc/swarm/swarmd.toml | LC_ALL=C sed -n "s/^[^#a-z]*$1 *= *[\"']\([^\"']*\).*/\1/p" | grep .
}
read_state() { sed -n "s/^ *\"$1\": \"\(.*\)\",*$/\1/p" "$state_dir/node.json" | grep .; }

can_install_python() {
    case $ID-$VERSION_ID in debian-9 | debian-1[01] | ubuntu-1* | ubuntu-2[0-2].*) return 1 ;; esac
    has dnf || { has apt-get && ! has python3; }
}

# shellcheck disable=SC1091
[ ! -e /etc/os-release ] || . /etc/os-release
echo "system=${NAME%% GNU/Linux} $VERSION_ID"
echo "kernel=$(uname -s)"
# Clones of a disk share /etc/machine-id, and containers share the boot id.
echo "identity=$(cat /proc/sys/kernel/random/boot_id) $(readlink /proc/self/ns/net)"
echo "hostname=$(read_setting hostname || uname -n)"
if sh -c "$1" >/dev/null || can_install_python; then echo python=yes; fi

state_dir=$(read_setting 'state[-_]dir' || echo /var/lib/swarm)
if swarmctl info --format '{{json .Swarm}}' | grep -q '"ForeignMachine":true'; then
    echo "original_id=$(read_state node_id)"
    read_state() { false; } # The saved state is that of another machine.
else
    echo "node_address=$(swarmctl info --format '{{.Swarm.NodeAddr}}')"
fi
echo "cluster_id=$(read_state cluster_id)"
echo "node_id=$(read_state node_id)"
if [ -n "$(read_state node_id)" ]; then
    if [ -d "$state_dir/raft" ]; then echo role=manager; else echo role=worker; fi
fi
if [ -e "$state_dir/autolock" ]; then echo lock=yes; fi
echo "listen_addr=$(read_state listen_addr || read_setting 'listen[-_]addr')"
echo "advertise_addr=$(read_setting 'advertise[-_]addr')"
if version=$(/usr/local/bin/swarmctl --version); then
    echo "version=${version##* }"
elif program=$(readlink /usr/local/bin/swarmctl); then
    echo broken=yes
    sed -n 's/^VERSION = "\(.*\)"$/version=\1/p' "${program%/*/*}"/lib/*/site-packages/swarm/version.py
fi
if swarmctl version >/dev/null; then echo running=yes; fi
timeout 60 df -Pk /opt /var/lib "$state_dir" | awk 'NR > 1 { print "free_kib=" $4 }'

if has ip; then
    ip -o addr show up scope global | awk '{ print "address=" $4, $2, (/ dynamic / ? "dynamic" : "") }'
else
    for address in $(hostname -I); do echo "address=$address"; done
fi
awk 'NR > 1 && $8 !~ /^0+$/ { print "route=" $1, $2, $8 }' /proc/net/route
cat /proc/net/tcp /proc/net/tcp6 | awk '$4 == "0A" { print "tcp=" $2 }'
cat /proc/net/udp /proc/net/udp6 | awk '$4 == "07" { print "udp=" $2 }'
echo "time=$(date +%s)"
