#!/bin/sh
# A single container joins the network of a service, as you would do to debug or migrate a database.
set -eu

swarmctl network create --driver overlay --attachable test-net
swarmctl service create --name db --network name=test-net,alias=database swarm/demo

swarmctl run --rm --network test-net swarm/demo ping -c 1 db
swarmctl run --rm --network test-net swarm/demo wget -qO- http://database:8000/

swarmctl service rm db
swarmctl network rm test-net
