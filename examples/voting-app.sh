#!/bin/sh
# Five services run on two networks. Only the worker is on both.
set -eu

swarmctl stack deploy -c "$(dirname "$0")/voting-app.yaml" voting

curl -fsS --retry 5 --retry-all-errors http://127.0.0.1:5000/
curl -fsS --retry 5 --retry-all-errors http://127.0.0.1:5001/
swarmctl exec voting_worker.1 wget -qO- http://redis:6379/
swarmctl exec voting_worker.1 wget -qO- http://db:5432/
swarmctl exec voting_vote.1 wget -qO- http://db:5432/ || echo "vote can't reach the database"

swarmctl stack rm voting
