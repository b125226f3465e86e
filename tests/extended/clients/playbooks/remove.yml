# Removes everything that deploy.yml has created.
- hosts: localhost
  gather_facts: false
  collections: [community.docker]
  tasks:
    - name: Remove the containers
      docker_container: {name: "{{ item }}", state: absent}
      loop: [tool, alone]
    - name: Remove the stack
      docker_stack: {name: shop, state: absent, absent_retries: 30}
    - name: Force an update, which is a change at every run
      docker_swarm_service: {name: agent, image: acme/base, mode: global, force_update: true}
    - name: Remove the services
      docker_swarm_service: {name: "{{ item }}", state: absent}
      loop: [web, agent, migrate]
    - name: Wait until the tasks are gone
      docker_swarm_info: {tasks: true, verbose_output: true}
      register: result
      until: result.tasks == []
      retries: 60
      delay: 1
    - name: Remove the config
      docker_config: {name: page, state: absent}
    - name: Remove the secret
      docker_secret: {name: password, state: absent}
    - name: Remove the network
      docker_network: {name: back, state: absent}
    - name: Remove the volume
      docker_volume: {name: data, state: absent}
    - name: Remove the unused images
      docker_prune: {images: true, images_filters: {dangling: false}}
    - name: Read what is left
      docker_host_info: {containers: true, containers_all: true, images: true, volumes: true}
      register: result
      failed_when: result.containers + result.images + result.volumes != []
    - name: Remove the cluster
      docker_swarm: {state: absent, force: true}
