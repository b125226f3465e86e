# The certificate service of deploy/traefik.yml.
# `addon enable` sets this argument to the tag's newest digest.
ARG BASE=docker.io/library/python:3.15-slim

FROM ${BASE}
WORKDIR /app
COPY deploy/certificates/requirements.txt ./
RUN pip install --no-cache-dir --require-hashes --only-binary=:all: -r requirements.txt
COPY swarm/gateways/certificates swarm/gateways/certificates
# The service doesn't run as root, and only the owner may be able to read your checkout.
RUN chmod -R a+rX swarm
EXPOSE 8095
CMD ["python3", "-m", "swarm.gateways.certificates"]
