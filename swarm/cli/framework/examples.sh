# The examples of `--help`. Each command shows the first line that runs it, and the comment above.
#
# All lines together are one story, which tests/extended/pages/test_examples.py runs from top to bottom. Lines
# below a comment such as "On n2: ..." run on that machine, up to the next empty line. All others run
# on n1. $TOKEN is the last word that the lines before printed. The story skips the commands whose
# comment says "End it with Ctrl-C". The tests in tests/e2e run those commands.

# Check if this machine can run swarm
swarmd check
# Create a cluster. This machine becomes its first manager
swarmctl init
# Print a token that lets other machines join as workers
swarmctl join-token --quiet worker

# On n2: join the cluster with the token that n1 printed
swarmctl join --token "$TOKEN" n1

# Print a token that lets other machines join as managers
swarmctl swarm join-token --quiet manager

# On n3: join the cluster with the token that n1 printed
swarmctl swarm join --token "$TOKEN" n1

# List the nodes, and see if they are ready
swarmctl node ls
# Start three copies of a web server, reachable on port 8080 of every node
swarmctl service create --name web --replicas 3 -p 8080:8000 swarm/demo
# Show which nodes run the copies of a service
swarmctl service ps web
# List the services, and how many copies of each are running
swarmctl service ls
# Check if the cluster would survive the loss of n2
swarmctl drill --lose n2
# List the nodes and services that need attention
swarmctl explain cluster
# Run five copies
swarmctl service scale web=5
# Set a variable. The copies are replaced one after another
swarmctl service update --env-add COLOUR=blue web
# Undo the last update
swarmctl service rollback web
swarmctl service update --label-add swarm.canary=1 --env-add COLOUR=red web
# Return to the old version, after the label swarm.canary has tried a new one
swarmctl service abort web
swarmctl service update --label-add swarm.canary=1 --env-add COLOUR=green web
# Update all copies, after the label swarm.canary has tried the update on one
swarmctl service promote web
swarmctl service update --label-rm swarm.canary web
# Create a job that runs every night at 02:30 UTC
swarmctl service create --name report --mode replicated-job --label "swarm.schedule=30 2 * * *" swarm/demo true
# Run a scheduled job now, and wait for its result
swarmctl service run report

# Report the cluster's problems to a webhook
echo json://localhost:8080 | swarmctl notify add ops
# List the channels, and see if their last message arrived
swarmctl notify ls
# Send a message to the channel ops
swarmctl notify test ops
# Stop reporting to the channel ops
swarmctl notify rm ops

# Show the last lines of each copy. Add -f to see new lines as they come
swarmctl service logs --tail 3 web
# Show the settings of a service
swarmctl service inspect --pretty web
# Show who changed a service, when, and what
swarmctl history service web
# Find out why a service doesn't run
swarmctl explain service web
# Find out why one copy of a service doesn't run
swarmctl explain task web.1
# Find out what runs on a node, and why other tasks can't run there
swarmctl explain node n2
# List the tasks of all services
swarmctl task ls
# Show all details of a task
swarmctl task inspect web.1
# Show all details of anything, found by its name or ID
swarmctl inspect web
# Show what happened in the last hour. Without --until, new events follow
swarmctl events --since 1h --until 0s
# Show what happened to one service in the last hour
swarmctl system events --filter service=web --since 1h --until 0s
# Stop services and remove them
swarmctl service rm web report

# Run a database in the background, with its data in a volume
swarmctl run -d --name db -p 5432:8000 -v db_data:/data swarm/demo
# List the running containers. Add --all to see stopped ones too
swarmctl ps
# Show what a container printed. Add -f to see new lines as they come
swarmctl logs db
# Run a command in a container. For a shell, type: swarmctl exec -it db sh
swarmctl exec db ls /data
# Bring a private port to localhost:15432. End it with Ctrl-C
swarmctl port-forward db 15432:8000
# Copy a file out of a container
swarmctl cp db:/etc/hosts db-hosts
# List the processes of a container
swarmctl top db
# Show on which port of its node a container can be reached
swarmctl port db
# Show how much CPU and memory all containers use, once
swarmctl stats --no-stream
# Stop a container, and give it 10 seconds to finish
swarmctl stop db
# Start a container that was stopped
swarmctl start db
# Stop a container and start it again
swarmctl restart db
# Stop a container immediately
swarmctl kill db
# Wait until a container has stopped, and print its exit code
swarmctl wait db
# Remove a stopped container
swarmctl rm db

# Run a database in the background, reachable on port 5432 of its node
swarmctl container run -d --name db -p 5432:8000 swarm/demo
# List all containers, also those that have stopped
swarmctl container ls --all
# Show all details of a container
swarmctl container inspect db
# Show the last ten lines that a container printed
swarmctl container logs --tail 10 db
# Run a command in a container. For a shell, add -it and type sh
swarmctl container exec db hostname
# Copy a file into a container
swarmctl container cp db-hosts db:/tmp
# List the processes of a container, with chosen columns
swarmctl container top db -e -o pid,user,args
# Show on which port of its node port 8000 of a container can be reached
swarmctl container port db 8000
# Show how much CPU and memory a container uses, once
swarmctl container stats --no-stream db
# Stop a container, and give it 10 seconds to finish
swarmctl container stop db
# Start a container that was stopped
swarmctl container start db
# Stop a container and start it again
swarmctl container restart db
# Send a signal to a container
swarmctl container kill --signal HUP db
# Remove a container, even if it is running
swarmctl container rm --force db

# Run a job in the background
swarmctl run -d --name backup swarm/demo sleep 10
# See what a running container prints. Ctrl-P Ctrl-Q takes you back
swarmctl attach backup
# Wait until a job has ended, and print its exit code
swarmctl container wait backup
swarmctl start backup
# See what a running container prints. Ctrl-P Ctrl-Q takes you back
swarmctl container attach backup
# Remove all stopped containers without asking
swarmctl container prune --force

# Create a network that services and containers on all nodes can join
swarmctl network create --attachable front
swarmctl service create --name web --network front swarm/demo
swarmctl run -d --name tools swarm/demo
# Let a container reach the services on a network
swarmctl network connect front tools
# List the networks
swarmctl network ls
# Show a network's subnet, and the addresses of its services and tasks
swarmctl network inspect --verbose front
# Find out why tasks can't reach each other, and how to repair it
swarmctl network doctor
# Take a container off a network
swarmctl network disconnect front tools
swarmctl rm --force tools
swarmctl service rm web
# Remove a network that no service uses
swarmctl network rm front
# Remove all networks that no service uses, without asking
swarmctl network prune --force

# Create a volume with a copy of another one. Without --from, it starts empty
swarmctl volume create --from db_data db_copy
# List the volumes, and the nodes that have them
swarmctl volume ls
# Show in which folder a volume keeps its data
swarmctl volume inspect db_data
# Let a volume start empty, without asking. Its old data is kept
swarmctl volume abandon --force db_data
# Delete a volume and its data, without asking
swarmctl volume rm --force db_data
# Delete anonymous volumes that nothing uses, without asking
swarmctl volume prune --force

swarmctl service create --name books --constraint node.hostname!=n3 --mount src=orders,dst=/data swarm/demo
echo "correct horse battery staple" >backup-password
# Back up everything to n3 every night. Keep the password outside the cluster
swarmctl backup target add --password-file backup-password spare node:n3
# Back up at 3:00 UTC instead
swarmctl backup target update --schedule "0 3 * * *" spare
# List the places that volumes can be backed up to
swarmctl backup target ls
# Back up the volumes of a stack or service while it runs
swarmctl backup create books
# List the backups of a stack or service
swarmctl backup ls books
# Copy the volume orders out of the latest backup, into a new folder
swarmctl backup cp books:orders old-orders
# Copy the files of a folder into the volume orders
swarmctl volume cp old-orders/. orders:
# Return to the latest backup, without asking. The present data is kept
swarmctl backup restore --force books
# List the present data, and the data that restores have replaced
swarmctl volume generation ls books
OLDEST=$(swarmctl volume generation ls --quiet books | head -1)
# Undo a restore, without asking
swarmctl volume generation use --force "$OLDEST"
OLDEST=$(swarmctl volume generation ls --quiet books | head -1)
# Delete an older generation, without asking
swarmctl volume generation rm --force "$OLDEST"
# Move the volumes of a stack or service to another node, with their tasks
swarmctl volume move books
swarmctl backup create books
# Delete the backups from before the restore, without asking
swarmctl backup prune --force books
swarmctl service update --label-add swarm.snapshot.before="sleep 3000" books
swarmctl backup create --detach books
# Cancel a backup, a restore or a move that runs
swarmctl volume cancel books
# Forget a target. The backups in it stay
swarmctl backup target rm spare
swarmctl service rm books
until swarmctl volume rm --force orders; do sleep 1; done

mkdir shop && cd shop
cat >Dockerfile <<'END'
FROM swarm/demo
ENV COLOUR=green
END
# Build an image from the Dockerfile in this folder
swarmctl build -t shop .
# List the images of all nodes
swarmctl images
# Give an image a second name
swarmctl tag shop shop:1
# Save an image to a file
swarmctl save -o shop.tar shop
# Load an image from a file
swarmctl load -i shop.tar
# Remove an image from all nodes
swarmctl rmi shop:1

# Build an image from the Dockerfile in this folder
swarmctl image build -t shop:2 .
# List the images whose name is shop
swarmctl image ls shop
# Show all details of an image
swarmctl image inspect shop:2
# Give an image a second name
swarmctl image tag shop:2 shop:3
# Save two images to one file
swarmctl image save -o shop.tar shop:2 shop:3
# Load images from a file
swarmctl image load -i shop.tar
# Remove an image from all nodes
swarmctl image rm shop:3
# Remove images that have no name and that nothing uses, without asking
swarmctl image prune --force
# Show which images, containers and volumes use each disk
swarmctl system df --verbose
# Remove stopped containers and unused images without asking
swarmctl system prune --force

echo secret >password
# Log in to a registry. Without --password-stdin it asks for the password
swarmctl login -u me --password-stdin registry.example.com <password
# Download an image, for all nodes
swarmctl pull registry.example.com/db
# Download an image, for all nodes
swarmctl image pull registry.example.com/db:latest
swarmctl tag shop registry.example.com/shop:1
# Upload an image to the registry in its name
swarmctl push registry.example.com/shop:1
# Upload an image without showing the progress
swarmctl image push --quiet registry.example.com/shop:1
# Forget the password for a registry
swarmctl logout registry.example.com

# Let CI reach a manager that has the setting registry-addr under a DNS name
swarmctl registry address --add swarm.example.com
# Let Docker on this machine trust the registry
swarmctl registry trust | sh

# Create a secret from a file. Services can read it with --secret db_password
swarmctl secret create db_password password
# List the secrets
swarmctl secret ls
# Show when a secret was created, but not what it contains
swarmctl secret inspect --pretty db_password
# Delete a secret
swarmctl secret rm db_password
# Create a config from text. Services can read it with --config site
echo "title: My shop" | swarmctl config create site -
# List the configs
swarmctl config ls
# Show what a config contains
swarmctl config inspect --pretty site
# Delete a config
swarmctl config rm site

cat >compose.yaml <<'END'
services:
  web:
    build: .
    ports: ["8090:8000"]
  db:
    image: registry.example.com/db
END
# Start all services of a Compose file, or update those that have changed
swarmctl stack deploy shop
# Show what the next deployment would change
swarmctl stack diff -c compose.yaml shop
# Check a Compose file, and show it with all variables filled in
swarmctl stack config -c compose.yaml
# List the stacks
swarmctl stack ls
# List the services of a stack
swarmctl stack services shop
# Show which nodes run the services of a stack
swarmctl stack ps shop
# Find out whether an application works, and why not
swarmctl explain stack shop
# Show the last lines of all services of a stack
swarmctl stack logs --tail 3 shop
# List the releases of a stack, with their authors and results
swarmctl stack history shop
# Show what a return to the first release would change
swarmctl stack rollback --to 1 --plan shop
swarmctl service create --name shop_site --replicas 2 --label com.docker.stack.namespace=shop swarm/demo
swarmctl service update --label-add swarm.canary=1 --env-add COLOUR=red shop_site
# Undo a release whose canaries wait
swarmctl stack abort shop
swarmctl service update --label-add swarm.canary=1 --env-add COLOUR=green shop_site
# Let all updates continue whose canaries wait
swarmctl stack promote shop
# Remove a stack. Its volumes stay, unless it is a preview
swarmctl stack rm shop
# Serve your domains with certificates from Let's Encrypt
swarmctl addon enable https DOMAIN_EMAIL=you@example.com
# Get the files of Prometheus and Grafana, to change an alert
swarmctl addon export monitoring my-monitoring

# Start the services of compose.yaml in this folder
swarmctl compose up -d
# Show which nodes run the services of this folder
swarmctl compose ps
# List all projects
swarmctl compose ls
# Show the last lines of a service. Add -f to see new lines as they come
swarmctl compose logs --tail 3 web
# Run a command in a service's container. For a shell, type sh
swarmctl compose exec web hostname
# Show on which port of the nodes port 8000 of a service can be reached
swarmctl compose port web 8000
# Run a command in a new container with the settings of a service
swarmctl compose run --rm -T web hostname </dev/null
# Copy a file into the containers of a service
swarmctl compose cp compose.yaml web:/tmp
# Show the processes in each container
swarmctl compose top
# Show how much CPU and memory the containers use
swarmctl compose stats --no-stream
# Show what happened in the last ten minutes
swarmctl compose events --since 10m --until 0s
# Show which images the containers run
swarmctl compose images
# List the volumes of this project
swarmctl compose volumes
# See what a service prints. End it with Ctrl-C
swarmctl compose attach web
# Run two copies of a service
swarmctl compose scale web=2

# Restart a service
swarmctl compose restart web
# Stop all services. They keep their settings
swarmctl compose stop
# Start the services again
swarmctl compose start
# Stop a service without giving it time to finish
swarmctl compose kill web
# Wait until a service has ended, and show its exit code
swarmctl compose wait web || echo "web failed"
# Remove the services that are stopped
swarmctl compose rm -f
# Create the services, but don't start them yet
swarmctl compose create
# Build the images again
swarmctl compose build
# Download the images again
swarmctl compose pull db
# Check compose.yaml, and show it with all variables filled in
swarmctl compose config
# Show the version
swarmctl compose version
# Stop and remove all services of this folder. Volumes stay
swarmctl compose down

# Let a CI job deploy the stack shop, and nothing else. This prints its token
swarmctl user create shop-ci --role deployer --stack shop
# Let it publish ports too
swarmctl user update --publish-add 8000-8099 shop-ci
# List the users and their rights
swarmctl user ls
# Show a user's rights and tokens
swarmctl user inspect shop-ci
# List the tokens, and when they expire
swarmctl user token ls
# Revoke all tokens of a user
swarmctl user token rm $(swarmctl user token ls --quiet shop-ci)
# Print another token, which lasts a month
swarmctl user token create --expiry 720h --description laptop shop-ci

# Save a token, and give its cluster a name
echo "$TOKEN" | swarmctl context create office --token-stdin
# Control this cluster from now on
swarmctl context use office
# List the clusters that have a name
swarmctl context ls
# Show which cluster you control
swarmctl context show
# Show which user you are, and what you may do
swarmctl whoami
# Control the cluster of this machine again
swarmctl context use default
# Forget a cluster
swarmctl context rm office
# Remove a user. Its tokens stop working immediately
swarmctl user rm shop-ci
# Show who did what in the last hour
swarmctl audit --since 1h

# Complete commands with Tab in this shell
source <(swarmctl completion bash)
# Show information about this node and its cluster
swarmctl info
# Show the name of this node
swarmctl system info --format '{{.Name}}'
# Show the versions of swarmctl and of this node
swarmctl version
# Collect information for a bug report, without secrets
swarmctl diagnose -o report.tar.gz
# Let Docker's own client control the cluster. The output says how
swarmctl system serve &
until curl -fs --unix-socket /run/swarm/swarm-docker.sock http://n1/_ping; do sleep 1; done
kill $!
# Open the dashboard in your browser
swarmctl ui &
until curl -so /dev/null http://127.0.0.1:8377/; do sleep 1; done
kill $!

# Move all containers away from a node, for example before a reboot
swarmctl node update --availability drain n2
# Show what runs on a node
swarmctl node ps n2
# Show the state, size and labels of a node
swarmctl node inspect --pretty n2
swarmctl node update --availability active n2
# Make a worker a manager
swarmctl node promote n2
# Make managers workers again
swarmctl node demote n2 n3

# Install swarm on another machine, and let it join as a worker
swarmctl node add ssh://root@n4
# Give all nodes the version of this swarmctl
swarmctl cluster upgrade

# Print the certificate that all nodes trust
swarmctl swarm ca
# Replace it and the join tokens, while everything keeps running
swarmctl swarm ca --rotate
ip link set eth0 address 02:00:00:00:01:01
systemctl restart swarmd
# Start the node again on another machine, or with a new network card
swarmctl swarm resume
# Lock the managers. After a restart, each of them needs the unlock key
swarmctl swarm update --autolock
# Save the key that unlocks managers
swarmctl swarm unlock-key --quiet >unlock-key
systemctl restart swarmd
# Unlock this manager after a restart. Without a file, it asks for the key
swarmctl swarm unlock <unlock-key

echo "correct horse battery staple" >password
# Save the services and settings of the cluster, but not the data in volumes
swarmctl cluster backup --password-file password swarm.backup

# On n2: leave the cluster
swarmctl leave

# On n3: leave the cluster
swarmctl swarm leave
# Create a cluster. Other nodes reach this one at its address on eth0
swarmctl swarm init --advertise-addr eth0

until [ "$(swarmctl node inspect --format '{{.Status.State}}' n2)" = down ]; do sleep 1; done
# Remove a node that has left
swarmctl node rm n2
swarmctl leave --force
# Create the cluster again after all managers were lost
swarmctl cluster restore --password-file password swarm.backup

# Start a test cluster of five nodes on this machine
swarmctl local up
# Control the test cluster in this shell
eval "$(swarmctl local env)"
# List the nodes of the test cluster
swarmctl local ps
# Stop a node immediately, as a power failure does
swarmctl local kill worker-1
# Start a node again
swarmctl local start worker-1

# Freeze swarmd on a node. Its containers keep running
swarmctl local pause worker-1
# Let the node continue
swarmctl local unpause worker-1
# Cut a node off from the network
swarmctl local partition worker-1
# Reconnect all nodes
swarmctl local heal
# Stop and delete the test cluster
swarmctl local down
