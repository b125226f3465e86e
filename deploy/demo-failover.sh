#!/bin/sh
# Power off the leader's machine. Show how soon another manager takes over, and that a service survives.
#
#   deploy/demo-failover.sh REACH MANAGER MANAGER MANAGER...
#
# REACH is a program that controls the machines, such as vagrant/reach. `REACH on HOST COMMAND...` runs a
# command there as root, and passes stdin and stdout through. `REACH halt HOST` cuts the machine's power.
set -eu

fail() { printf 'demo-failover: %s\n' "$1" >&2; exit 1; }
say() { printf '\n%s\n' "$*"; }

[ $# -ge 4 ] || fail "Give REACH and at least three managers. See the top of this file."
reach=$1
shift
here=$(cd "$(dirname "$0")" && pwd)
folder=$(mktemp -d)
watcher=""
trap 'rm -rf "$folder"; [ -z "$watcher" ] || kill "$watcher" 2>/dev/null || true' EXIT

on() { "$reach" on "$@"; }
show() {
    host=$1
    shift
    printf '\n%s# %s\n' "$host" "$*"
    on "$host" "$@"
}

# until_so TEXT COMMAND...: Repeat the command until it prints exactly TEXT.
until_so() {
    wanted=$1
    shift
    tries=0
    until [ "$("$@" 2>/dev/null)" = "$wanted" ]; do
        tries=$((tries + 1))
        [ $tries -lt 150 ] || fail "'$wanted' did not appear in the output of: $*"
        sleep 0.2
    done
}

answer() {
    # The response names the node of the task that answered.
    on "$1" sh -c 'curl -fsS --max-time 5 http://127.0.0.1:8080/ || wget -qO- -T 5 http://127.0.0.1:8080/'
}

asked=$1
# Wait for all managers, because a manager can't vote until it has caught up.
voting() { on "$asked" swarmctl node ls --format '{{.ManagerStatus}}' | grep -c -e Reachable -e Leader; }
until_so $# voting
show "$asked" swarmctl node ls
on "$asked" swarmctl service inspect web >/dev/null 2>&1 ||
    show "$asked" swarmctl service create --quiet --name web --replicas 3 -p 8080:8000 swarm/demo
until_so 3/3 on "$asked" swarmctl service ls --filter name=web --format '{{.Replicas}}'
show "$asked" swarmctl service ps --filter desired-state=running web

leader=$(on "$asked" swarmctl node ls --format '{{.Hostname}} {{.ManagerStatus}}' | sed -n 's/ Leader$//p')
[ -n "$leader" ] || fail "There was no leader."
stays=""
for manager in "$@"; do
    [ "$manager" = "$leader" ] || stays=$manager
done
say "$leader is the leader. Its machine is switched off now."

on "$stays" sh -c 'cat >/tmp/watch_leader.py' <"$here/watch_leader.py"
mkfifo "$folder/in" "$folder/out"
# Use the Python next to swarmctl. The single quotes make the remote shell look up its path.
# shellcheck disable=SC2016
on "$stays" sh -c \
    'exec "$(dirname "$(readlink -f "$(command -v swarmctl)")")"/python -P /tmp/watch_leader.py' \
    <"$folder/in" >"$folder/out" &
watcher=$!
exec 3>"$folder/in" 4<"$folder/out"
read -r _ <&4 || fail "The program that watches on $stays has stopped."
echo now >&3
"$reach" halt "$leader"
read -r successor took_ms <&4 || fail "There was no new leader."
exec 3>&- 4<&-
wait "$watcher" || true
watcher=""
say "$successor is the new leader, $took_ms ms after $leader was switched off."

until_so Down on "$stays" swarmctl node ls --filter "name=$leader" --format '{{.Status}}'
until_so 3/3 on "$stays" swarmctl service ls --filter name=web --format '{{.Replicas}}'
show "$stays" swarmctl node ls
show "$stays" swarmctl service ps --filter desired-state=running web
printf '\n%s# curl http://127.0.0.1:8080/\n' "$stays"
answer "$stays" | head -n 5
say "web still answers. Its 3 tasks run on the other machines."
