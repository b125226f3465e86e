#!/bin/sh
# Remove swarm from this machine. The node first leaves its cluster, if it can. Its state is kept
# unless you pass --purge. A second run changes nothing.
set -eu
# swarmctl must talk to this machine, even if a variable or `context use` points it to another one.
unset SWARM_HOST SWARM_TOKEN SWARM_LOCAL_DIR
export SWARM_CONTEXT=default

usage() {
    cat <<'END'
Usage:  swarm-uninstall [OPTIONS]
        deploy/uninstall.sh [OPTIONS]

Options:
      --force      Uninstall even if this node is a manager, can't reach its cluster,
                   or can't remove its tasks
      --purge      Also remove the state, certificates, configuration and user.
                   This deletes the volumes and backups in the node's state-dir
      --root DIR   Remove an installation that was made with --root DIR
  -h, --help       Show this help
END
}

fail() { printf 'uninstall.sh: %s\n' "$1" >&2; exit "${2:-1}"; }

force="" purge=no root="${DESTDIR:-}"
while [ $# -gt 0 ]; do
    case $1 in
        --force) force=--force ;;
        --purge) purge=yes ;;
        --root) [ $# -gt 1 ] || fail "--root needs DIR. See --help." 125; root=$2; shift ;;
        -h | --help) usage; exit 0 ;;
        *) fail "Unknown option $1. See --help." 125 ;;
    esac
    shift
done
root=${root%/}
[ -n "$root" ] || [ "$(id -u)" = 0 ] || fail "Run this as root."
# swarmd also reads a file that has a byte order mark, or is in UTF-16.
state_dir=$(tr -d '\000' 2>/dev/null <"$root/etc/swarm/swarmd.toml" |
    LC_ALL=C sed -n "s/^[^#a-z]*state[-_]dir *= *[\"']\([^\"']*\).*/\1/p")
state_dir=${state_dir:-/var/lib/swarm}

leave() {
    state=$(swarmctl info --format '{{.Swarm.LocalNodeState}}' 2>/dev/null) || return 0
    [ "$state" = inactive ] && return
    swarmctl swarm leave $force
}

# Stop a swarmd that `install.sh --without-systemd` started.
stop_in_background() {
    pid=$(swarmctl info --format '{{.Pid}}' 2>/dev/null) || return 0
    kill "$pid"
    while kill -0 "$pid" 2>/dev/null; do sleep 0.1; done
}

# If swarmd wasn't running, it couldn't leave the cluster, and nothing else would stop its tasks.
remove_tasks() {
    [ -e "$state_dir/node.json" ] || return 0
    echo "swarmd was not running. Removing its tasks. Remove this node with \`swarmctl node rm\` on a manager."
    program=$(readlink -f /usr/local/bin/swarmctl)
    "${program%/*/*}/bin/python" -P -m swarm.local.tasks "$state_dir"
}

# Another state-dir than ours may be a folder such as /srv, which also has other files.
purge_state_dir() (
    cd "$root$state_dir" 2>/dev/null && [ -e lock ] || exit 0
    rm -rf autolock certificates cloned-data downloads format-[0-9] join.sock machine.json \
        node.json node.json.forgotten raft raft.old socket worker lock
    rmdir "$root$state_dir" 2>/dev/null || [ -z "$(ls -A)" ] || echo "Other files stay in $state_dir."
)

# Print a path as one word that the user can paste into a shell.
quote() {
    case $1 in
        *[!A-Za-z0-9_./-]*) printf "'%s'" "$(printf %s "$1" | sed "s/'/'\\\\''/g")" ;;
        *) printf %s "$1" ;;
    esac
}

# The commands need only what every Linux has, because swarm's programs are gone.
say_where_data_is() {
    store=$state_dir/worker/generations
    echo "Removed swarm. Its settings and data stay in /etc/swarm and $state_dir."
    if [ -e "$root$store/.pool.img" ]; then
        echo "Each volume is a folder NAME/_data, and may be inside a disk image. To list them, run:"
        printf '    sudo mount -o loop %s /mnt\n' "$(quote "$store/.pool.img")"
        printf '    sudo find %s /mnt -name _data -prune\n' "$(quote "$store")"
        echo "/mnt/live has this node's volumes, and /mnt/copies has copies of other nodes' volumes."
    elif [ -d "$root$store" ]; then
        echo "Each volume is a folder NAME/_data. To list them, run:"
        printf '    sudo find %s -name _data -prune\n' "$(quote "$store")"
    fi
}

if [ -z "$root" ] && [ -x /usr/local/bin/swarmctl ]; then
    swarmctl() { /usr/local/bin/swarmctl "$@"; }
    leave || fail "This node can't leave its cluster (see above). Fix that, or use --force."
    if [ -d /run/systemd/system ]; then
        # Disable each unit separately, because one missing unit would fail the whole command.
        for unit in swarm-ui swarmd; do
            systemctl disable -q --now "$unit" 2>/dev/null || true
        done
    fi
    stop_in_background
    remove_tasks || [ -n "$force" ] || fail "Some tasks could not be removed (see above). Try again, or use --force."
fi

for name in swarmd swarmctl swarm-uninstall; do
    [ "$(readlink "$root/usr/bin/$name")" != "../local/bin/$name" ] || rm "$root/usr/bin/$name"
done
rm -f "$root/usr/local/bin/swarmd" "$root/usr/local/bin/swarmctl" "$root/usr/local/bin/swarm-uninstall" \
    "$root/usr/local/lib/systemd/system/swarmd.service" \
    "$root/usr/local/lib/systemd/system/swarm-ui.service" \
    "$root/usr/local/lib/sysusers.d/swarm.conf" \
    "$root/etc/needrestart/conf.d/swarm.conf" \
    "$root/usr/local/share/bash-completion/completions/swarmctl" \
    "$root/usr/local/share/zsh/site-functions/_swarmctl" \
    "$root/usr/local/share/fish/vendor_completions.d/swarmctl.fish" \
    "$root/run/swarm-changed" "$root/run/swarm-install.lock"
rm -rf "$root/opt/swarm" "$root/opt/swarm-builds"
if [ $purge = yes ]; then
    [ "${state_dir%/}" = /var/lib/swarm ] || purge_state_dir
    rm -rf "$root/etc/swarm" "$root/run/swarm" "$root/var/log/swarmd.log"
    # The folder may be a mount point, which can be emptied but not removed.
    if [ -d "$root/var/lib/swarm" ]; then
        find "$root/var/lib/swarm" -mindepth 1 -delete
        rmdir "$root/var/lib/swarm" 2>/dev/null || true
    fi
    if [ -z "$root" ] && id swarm >/dev/null 2>&1; then
        userdel swarm
    fi
fi
if [ -z "$root" ] && [ -d /run/systemd/system ]; then
    systemctl daemon-reload
fi
if [ $purge = yes ]; then
    echo "Removed swarm with its settings and data. System packages stay installed."
else
    say_where_data_is
fi
