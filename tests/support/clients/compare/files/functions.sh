# The command files can use these functions.

# Run a command with a terminal, which `docker run -it` needs.
terminal() { SHELL=/bin/bash script -qec "${*@Q}" /dev/null; }

# Succeed if exactly $2 tasks of the service $1 are running, and no update is under way.
runs() {
    [ "$(docker service ps "$1" --format '{{.CurrentState}}' | grep -c ^Running)" = "$2" ] &&
        [[ $(docker service inspect "$1") != *'"State": "'@(updating|rollback_started)* ]]
}

# Succeed if all tasks of all services are running.
all_run() { ! docker service ls --format '{{.Replicas}}' | grep -vE '^([0-9]+)/\1( |$)'; }

# Succeed if exactly $1 nodes are ready.
ready() { [ "$(docker node ls --format '{{.Status}}' | grep -c Ready)" = "$1" ]; }

# Succeed if exactly $2 running containers have $1 in their names.
containers() { [ "$(docker ps -q --filter "name=$1" | wc -l)" = "$2" ]; }

# Print the id of a running container that has $1 in its name.
container() { docker ps -q --filter "name=$1" | sed -n 1p; }

remove_services() { docker service ls -q | xargs -r docker service rm; }
