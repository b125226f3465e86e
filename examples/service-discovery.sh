#!/bin/sh
# Two services find each other by name, until one of them leaves the network.
set -eu

swarmctl network create --driver overlay --subnet 10.0.9.0/24 my-network
swarmctl service create --name my-web --replicas 3 --network my-network swarm/demo
swarmctl service create --name my-client --network my-network swarm/demo

# The name my-web has one virtual address, and tasks.my-web has the address of each task.
swarmctl exec my-client.1 nslookup my-web
swarmctl exec my-client.1 nslookup tasks.my-web
swarmctl exec my-client.1 wget -qO- http://my-web:8000/

swarmctl service update --network-rm my-network my-client
swarmctl exec my-client.1 wget -qO- http://my-web:8000/ || echo "my-web is out of reach now"

swarmctl service rm my-web my-client
swarmctl network rm my-network
