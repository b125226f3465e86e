#!/bin/sh
# Install swarmd on this machine, with its virtual environment, user, group, folders and systemd unit.
# Run this as root on Debian. Ubuntu and Fedora are experimental. A second run changes nothing.
# If you run it from a newer release or checkout, it upgrades the node, and tasks keep running.
# Each build gets its own folder in /opt/swarm-builds, so a failed download harms no running swarmd.
#
#   deploy/install.sh --init                         create a new cluster
#   deploy/install.sh --join TOKEN HOST[:PORT]       join a cluster. If TOKEN is -, read it from stdin
#   deploy/install.sh                                only install and start swarmd
#   deploy/install.sh --wheel FILE                   install a release's wheel, and not this folder's code
set -eu
# swarmctl must talk to this machine, even if a variable or `context use` points it to another one.
unset SWARM_HOST SWARM_TOKEN SWARM_LOCAL_DIR
export SWARM_CONTEXT=default
# All users must be able to run the installed programs.
umask 022

usage() {
    cat <<'END'
Usage:  deploy/install.sh [OPTIONS]

Options:
      --init                  Create a new cluster with this node as its first manager
      --join TOKEN HOST[:PORT]
                              Join a cluster. If TOKEN is -, read it from stdin
      --advertise-addr ADDR   Address or interface at which other nodes reach this one
      --allow KINDS           Allow this host access, unless swarmd.toml already sets `allow`
      --wheel FILE            Install this wheel of a release. SHA256SUMS must be next to it.
                              The default is the wheel next to an unpacked release
      --wheelhouse DIR        Install Python packages from this folder, without an index
      --venv DIR              Use an environment that deploy/environment.py has created
      --root DIR              Install under DIR and start nothing, to build a package or image.
                              The default is $DESTDIR
      --prepare               Only download and unpack, so that the next run is quick
      --no-start              Don't start or enable swarmd
      --without-systemd       Start swarmd in the background, and log to /var/log/swarmd.log.
                              This is the default if systemd isn't running
      --no-packages           Don't install system packages
  -h, --help                  Show this help
END
}

say() { printf '%s\n' "$*"; }
fail() { printf 'install.sh: %s\n' "$1" >&2; exit "${2:-1}"; }
operand() { [ "$2" -gt "$3" ] || fail "$1 needs $4. See --help." 125; }

# This uses no Python, because it runs before any package is installed.
verify_wheel() {
    sums=$(dirname "$wheel")/SHA256SUMS name=$(basename "$wheel")
    [ -f "$wheel" ] || fail "$wheel doesn't exist."
    [ -f "$sums" ] || fail "$sums doesn't exist. Copy it from the release."
    expected=$(name=$name awk '$2 == ENVIRON["name"] { print $1 }' "$sums")
    [ -n "$expected" ] || fail "$sums doesn't list $name. Use the files of one release."
    [ "$(sha256sum <"$wheel")" = "$expected  -" ] ||
        fail "$wheel doesn't match its checksum in SHA256SUMS. Download it again."
}

# This is the check of swarm/node/state_format.py. It must run while the old swarmd is still installed.
refuse_older_state() {
    # swarmd also reads a file that has a byte order mark, or is in UTF-16.
    state_dir=$(tr -d '\000' 2>/dev/null <"$root/etc/swarm/swarmd.toml" |
        LC_ALL=C sed -n "s/^[^#a-z]*state[-_]dir *= *[\"']\([^\"']*\).*/\1/p")
    state_dir=$root${state_dir:-/var/lib/swarm}
    [ -e "$state_dir/lock" ] || [ -e "$state_dir/node.json" ] || return 0
    [ -e "$state_dir/format-2" ] || fail "$state_dir has the state of an older release, which this version can't read. \
Nothing was changed. To bring its volumes over, see docs/how-to/from-an-older-release.md."
}

here=$(cd "$(dirname "$0")" && pwd)
mode="" token="" remote="" advertise="" wheel="" wheelhouse="" venv="" root="${DESTDIR:-}"
allow="" build="" prepare=no start=yes systemd=yes packages=yes
while [ $# -gt 0 ]; do
    case $1 in
        --init) mode=init ;;
        --join) operand --join $# 2 "TOKEN HOST[:PORT]"; mode=join token=$2 remote=$3; shift 2 ;;
        --advertise-addr) operand "$1" $# 1 ADDR; advertise=$2; shift ;;
        --allow) operand "$1" $# 1 KINDS; allow=$2; shift ;;
        --wheel) operand "$1" $# 1 FILE; wheel=$2; shift ;;
        --wheelhouse) operand "$1" $# 1 DIR; wheelhouse=$2; shift ;;
        --venv) operand "$1" $# 1 DIR; venv=$2; shift ;;
        --root) operand "$1" $# 1 DIR; root=$2; shift ;;
        --prepare) prepare=yes start=no ;;
        --no-start) start=no ;;
        --without-systemd) systemd=no ;;
        --no-packages) packages=no ;;
        -h | --help) usage; exit 0 ;;
        *) fail "Unknown option $1. See --help." 125 ;;
    esac
    shift
done
# swarmd doesn't start with another value. The list is that of swarm/model/nodes/host_access.py.
kinds="privileged|devices|host-network|host-pid|host-ipc|all"
printf %s, "$allow" | grep -Eqxz "( *($kinds)? *,)+" ||
    fail "--allow $allow is invalid. Choose from $kinds, separated by commas." 125
[ -d "${venv:-/}" ] || fail "$venv doesn't exist. Create it with deploy/environment.py --venv $venv"
[ -z "$wheel" ] || [ -z "$venv" ] || fail "--wheel can't be used with --venv." 125
# An unpacked release has its wheel next to its folder.
released=$(dirname "$here")-py3-none-any.whl
[ -n "$wheel$venv" ] || [ ! -f "$released" ] || wheel=$released
[ -z "$wheel" ] || verify_wheel
root=${root%/}
if [ -n "$root" ]; then
    start=no packages=no
elif [ "$(id -u)" != 0 ]; then
    fail "Run this as root, or install into another folder with --root DIR."
fi
[ -z "$mode" ] || [ $start = yes ] || fail "--$mode can't be used with --no-start, --prepare or --root." 125
refuse_older_state
# The path must be absolute, because the symlinks and the unit file contain it.
[ -z "$venv" ] || venv=$(cd "$venv" && pwd)
if [ -n "$root" ]; then
    mkdir -p "$root"
    root=$(cd "$root" && pwd)
else
    # Other users must not be able to hold the lock. swarmctl's steps through SSH take it too.
    (umask 077 && : >>/run/swarm-install.lock)
    exec 9</run/swarm-install.lock
    flock -n 9 || { say "Waiting for another installation to finish"; flock 9; }
fi

# Changes take effect only after swarmd restarts. If this run is interrupted or has --no-start, a
# marker file tells the next run to restart swarmd.
changed=no mark=/run/swarm-changed
[ -n "$root" ] || [ ! -e $mark ] || changed=yes
note_change() {
    changed=yes
    [ -n "$root" ] || : >$mark
}

# put PATH MODE: Write stdin to the file, unless the file already has this content.
put() {
    path=$root$1 mode_of_file=$2
    mkdir -p "$(dirname "$path")"
    cat >"$path.new"
    if cmp -s "$path.new" "$path"; then
        rm "$path.new"
    else
        chmod "$mode_of_file" "$path.new"
        mv "$path.new" "$path"
        note_change
        say "Wrote $1"
    fi
}

# A pipe would run `put` in a subshell, and the new value of $changed would be lost.
put_text() {
    put "$1" 0644 <<END
$2
END
}

link() {
    path=$root$2
    [ "$(readlink "$path" 2>/dev/null)" = "$1" ] && return
    mkdir -p "$(dirname "$path")"
    ln -sfn "$1" "$path"
    note_change
    say "Linked $2 to $1"
}

folder() {
    [ "$(stat -c %a "$root$1" 2>/dev/null)" = "$2" ] && return
    mkdir -p "$root$1"
    chmod "$2" "$root$1"
    note_change
    say "Created $1 with mode $2"
}

install_packages() {
    [ $packages = no ] || "$here/packages" ${venv:+--no-python}
}

make_environment() {
    [ -z "$venv" ] || return 0
    python=$("$here/python" --node)
    set -- "$python" "$here/environment.py"
    [ -z "$wheel" ] || set -- "$@" --wheel "$wheel"
    build=$("$@" --print-id)
    venv=/opt/swarm-builds/$build
    [ -z "$root" ] || set -- "$@" --root "$root"
    [ -z "$wheelhouse" ] || set -- "$@" --wheelhouse "$wheelhouse"
    "$@" --venv "$venv" --copy-python
    # A damaged build is installed again, and then no link or unit changes.
    synced=$root$venv/swarm-synced
    if [ -e "$synced" ] && [ -z "$(find "$root$venv/swarm-stamp" -newer "$synced")" ]; then return; fi
    note_change
    # After a power cut, the unit must not name a build whose files are lost.
    sync -f "$root$venv"
    touch "$synced"
}

# Let /opt/swarm lead to this build, and remove older ones.
# The previous build stays, because a swarmctl may still run from it.
replace_old_builds() {
    previous=$(basename "$(readlink "$root/opt/swarm")")
    if [ -z "$build" ] || [ "$build" = "$previous" ]; then return; fi
    ln -sfT "swarm-builds/$build" "$root/opt/swarm"
    find "$root/opt/swarm-builds" -mindepth 1 -maxdepth 1 ! -name "$build" ! -name "$previous" -exec rm -rf {} +
}

make_user() {
    put /usr/local/lib/sysusers.d/swarm.conf 0644 <"$here/systemd/swarm.sysusers"
    grep -qs '^swarm:' "$root/etc/group" && return
    say "Creating the user and group swarm"
    mkdir -p "$root/etc"
    if command -v systemd-sysusers >/dev/null; then
        systemd-sysusers --root="${root:-/}" "$root/usr/local/lib/sysusers.d/swarm.conf"
    else
        useradd ${root:+--prefix "$root"} --system --user-group --no-create-home --home-dir / \
            --shell /usr/sbin/nologin --comment "swarm, for jobs on a node" swarm
    fi
    note_change
}

write_launchers() {
    programs=$venv/launchers
    for program in swarmd swarmctl; do
        put "$programs/$program" 0755 <<END
$(sed "s|^build=.*|build=$venv program=$program|" "$here/launcher")
END
    done
}

# This is so on RHEL, and on Debian after version 13.
sudo_skips_local_programs() {
    grep -hs '^Defaults.*secure_path' "$root/etc/sudoers" "$root"/etc/sudoers.d/* | tail -n 1 | grep -qv /usr/local/bin
}

write_files() {
    folder /etc/swarm 755
    folder /var/lib/swarm 700
    # Never overwrite the configuration, because the administrator may have edited it.
    [ -e "$root/etc/swarm/swarmd.toml" ] || put /etc/swarm/swarmd.toml 0644 <"$here/swarmd.toml"
    if [ -n "$allow" ] && ! LC_ALL=C grep -q '^[^#a-z]*allow *=' "$root/etc/swarm/swarmd.toml"; then
        [ "$(tr -cd '\000' <"$root/etc/swarm/swarmd.toml" | wc -c)" -eq 0 ] ||
            fail "--allow can't add a line to /etc/swarm/swarmd.toml. Save that file as UTF-8."
        printf '\nallow = "%s"\n' "$allow" >>"$root/etc/swarm/swarmd.toml"
        note_change
    fi
    put /usr/local/bin/swarm-uninstall 0755 <"$here/uninstall.sh"
    put /etc/needrestart/conf.d/swarm.conf 0644 <"$here/needrestart.conf"
    programs=$venv/bin
    [ -z "$build" ] || write_launchers
    link "$programs/swarmd" /usr/local/bin/swarmd
    link "$programs/swarmctl" /usr/local/bin/swarmctl
    if sudo_skips_local_programs; then
        for name in swarmd swarmctl swarm-uninstall; do
            [ -e "$root/usr/bin/$name" ] || link "../local/bin/$name" "/usr/bin/$name"
        done
    fi
    for unit in swarmd.service swarm-ui.service; do
        put_text "/usr/local/lib/systemd/system/$unit" "$(sed "s|/opt/swarm/bin/|$programs/|" "$here/systemd/$unit")"
    done
    put_text /usr/local/share/bash-completion/completions/swarmctl "$(completion bash)"
    put_text /usr/local/share/zsh/site-functions/_swarmctl "$(completion zsh)"
    put_text /usr/local/share/fish/vendor_completions.d/swarmctl.fish "$(completion fish)"
}

completion() { "$([ -d "$root$venv" ] && printf %s "$root")$venv/bin/python" -P -m swarm.cli completion "$1"; }

fail_to_start() {
    fail "swarmd doesn't start. The last lines of its log are below.
$1"
}

start_with_systemd() {
    systemctl is-enabled -q swarmd 2>/dev/null || systemctl enable -q swarmd
    verb=start
    if [ $changed = yes ]; then
        say "Starting the new swarmd. Tasks keep running."
        systemctl daemon-reload
        verb=restart
    fi
    systemctl -q $verb swarmd || fail_to_start "$(journalctl -t swarmd -n 12 -o cat)"
    [ $changed = no ] || systemctl try-restart swarm-ui
}

# Run the unit's ExecStart command on a machine without systemd.
start_in_background() {
    if pid=$(swarmctl info --format '{{.Pid}}' 2>/dev/null); then
        [ $changed = yes ] || return 0
        say "Restarting swarmd for the changes. Tasks keep running."
        kill "$pid"
        while kill -0 "$pid" 2>/dev/null; do sleep 0.1; done
    fi
    say "Starting swarmd in the background. Its log is /var/log/swarmd.log"
    say "Warning: Without systemd, swarmd doesn't start after a reboot. Add it to your init system."
    command_line=$(sed -n 's/^ExecStart=//p' /usr/local/lib/systemd/system/swarmd.service)
    old_lines=$(grep -cs "" /var/log/swarmd.log || true)
    # shellcheck disable=SC2086
    setsid $command_line </dev/null >>/var/log/swarmd.log 2>&1 9<&- &
    until swarmctl info >/dev/null 2>&1; do
        kill -0 $! 2>/dev/null ||
            fail_to_start "$(tail -n +$((old_lines + 1)) /var/log/swarmd.log | tail -n 12)"
        sleep 0.1
    done
}

# Traefik drops a service's routes if a request fails in the middle of its refresh. A relay that 0.5.0
# has started fails requests during a restart, unless it is paused (swarm/worker/socket_relay.py).
signal_proxy_relay() {
    # With -z, a pattern matches a single argument.
    grep -lszx '/.*/swarm/worker/socket_relay\.py' /proc/[0-9]*/cmdline | cut -d/ -f3 | while read -r relay; do
        if grep -qszx '/.*/docker-read\.sock' "/proc/$relay/cmdline"; then kill "-$1" "$relay" || :; fi
    done
}

# swarmd reads the hostname when it starts. A clone that was renamed later would join with its old name.
was_renamed() {
    found=$(swarmctl info --format '{{.Swarm.LocalNodeState}} {{.Name}}' 2>/dev/null) || return 1
    [ "${found%% *}" = inactive ] && [ "${found#* }" != "$(uname -n)" ]
}

enter_cluster() {
    [ -n "$mode" ] || return 0
    state=$(swarmctl info --format '{{.Swarm.LocalNodeState}}')
    if [ "$state" != inactive ]; then
        say "This node is already part of a swarm ($state)"
        return
    fi
    set -- ${advertise:+--advertise-addr "$advertise"}
    if [ "$mode" = init ]; then
        swarmctl swarm init "$@"
    elif [ "$token" = - ]; then
        swarmctl swarm join "$@" --token - "$remote"
    else
        # Pass the token on stdin, because every user can see arguments in the process list.
        printf '%s\n' "$token" | swarmctl swarm join "$@" --token - "$remote"
    fi
}

swarmctl() { "$venv/bin/swarmctl" "$@"; }

# stdin may hold the join token, so package managers must not read it.
install_packages </dev/null
make_environment </dev/null
[ $prepare = no ] || exit 0
make_user
write_files
[ $changed = yes ] || say "Everything is up to date."
if [ $start = no ]; then
    # A running swarmd may still need the old build.
    if [ -n "$root" ] || [ ! -e /opt/swarm ]; then replace_old_builds; fi
    exit 0
fi
if was_renamed; then note_change; fi
trap 'signal_proxy_relay CONT' EXIT
trap 'exit 1' HUP INT TERM
[ $changed = no ] || signal_proxy_relay STOP
if [ $systemd = yes ] && [ -d /run/systemd/system ]; then
    start_with_systemd
else
    start_in_background
fi
signal_proxy_relay CONT
rm -f $mark
replace_old_builds
enter_cluster
