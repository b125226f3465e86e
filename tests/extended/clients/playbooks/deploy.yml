# Creates a cluster and fills it. A second run must change nothing.
- hosts: localhost
  gather_facts: false
  collections: [community.docker]
  vars:
    idle: [sh, -c, "trap exit TERM; sleep 3600 & wait"]
  tasks:
    - name: Set up the cluster
      docker_swarm:
        advertise_addr: eth0
        default_addr_pool: [10.40.0.0/16]
        subnet_size: 25
        labels: {site: test}
        snapshot_interval: 5000
        election_tick: 20
        heartbeat_tick: 2
    - name: Read the cluster
      docker_swarm_info: {nodes: true}
      register: cluster
      failed_when: cluster.nodes | map(attribute='Hostname') != ['n1']
    - name: Set the history limit and rotate a token in one request
      docker_swarm:
        task_history_retention_limit: 6
        rotate_worker_token: "{{ cluster.swarm_facts.Spec.Orchestration.TaskHistoryRetentionLimit != 6 }}"
      register: rotated
      failed_when: >-
        rotated.swarm_facts.Spec.Orchestration.TaskHistoryRetentionLimit != 6
        or rotated.changed == (rotated.swarm_facts.JoinTokens == cluster.swarm_facts.JoinTokens)
    - name: Set the node's label
      docker_node: {hostname: n1, labels: {disk: ssd}, availability: active}
    - name: Read the node
      docker_node_info: {self: true}
      register: result
      failed_when: result.nodes[0].Spec.Labels.disk != 'ssd'

    - name: Set up an image from the registry
      docker_image: {name: "alpine:3.10", source: pull}
    - name: Set another name for the image
      docker_image_tag: {name: "alpine:3.10", repository: [acme/base]}
    - name: Read the image
      docker_image_info: {name: acme/base}
      register: result
      failed_when: result.images | length != 1
    - name: Set up a network
      docker_network:
        name: back
        driver: overlay
        attachable: true
        labels: {tier: back}
        ipam_config: [{subnet: 10.50.0.0/24, gateway: 10.50.0.1}]
        ipam_driver_options: {zone: a}
    - name: Read the network
      docker_network_info: {name: back}
      register: result
      failed_when: result.network.IPAM.Config[0].Subnet != '10.50.0.0/24'
    - name: Set up a volume
      docker_volume: {name: data, labels: {backup: daily}}
    - name: Read the volume
      docker_volume_info: {name: data}
      register: result
      failed_when: result.volume.Labels.backup != 'daily'
    - name: Set up a secret
      docker_secret: {name: password, data: opensesame, labels: {owner: web}}
    - name: Set up a config that is a template
      docker_config:
        name: page
        data: !unsafe "This is {{ .Service.Name }}"
        template_driver: golang

    - name: Set up a service with most options
      docker_swarm_service:
        name: web
        image: busybox:latest
        resolve_image: true
        command: [sh, -c]
        args: ["trap exit TERM; httpd -f -p 8000 -h /www & wait"]
        replicas: 2
        env: {MODE: test, COLOR: blue}
        labels: {team: web, swarm.volumes.multi-writer: "true"}
        container_labels: {role: server}
        hostname: web
        hosts: {mail: 10.9.9.9}
        dns: [10.9.9.2, 10.9.9.1]
        dns_search: [example.com]
        user: "0"
        groups: ["70"]
        working_dir: /www
        read_only: true
        cap_add: [net_admin]
        cap_drop: [CAP_MKNOD]
        sysctls: {net.core.somaxconn: "512"}
        stop_signal: SIGTERM
        stop_grace_period: 10s
        networks: [{name: back, aliases: [www]}]
        publish: [{published_port: 8080, target_port: 8000}]
        endpoint_mode: vip
        mounts:
          - {type: volume, source: data, target: /data, no_copy: true}
          - {type: tmpfs, target: /scratch, tmpfs_size: 1M}
          - {type: bind, source: /etc/hostname, target: /node, readonly: true}
        configs: [{config_name: page, filename: /www/index.html}]
        secrets: [{secret_name: password, filename: /www/password, uid: "70", mode: 0440}]
        healthcheck: {test: "true", interval: 1s, timeout: 30s, retries: 3}
        logging: {driver: json-file, options: {max-size: 1m}}
        limits: {cpus: 0.5, memory: 64M}
        reservations: {cpus: 0.1, memory: 16M}
        placement:
          constraints: [node.labels.disk == ssd]
          preferences: [{spread: node.labels.disk}]
          replicas_max_per_node: 2
        restart_config: {condition: any, delay: 5s, max_attempts: 3, window: 2m}
        update_config: {parallelism: 1, monitor: 5s, failure_action: rollback, max_failure_ratio: 0.1}
        rollback_config: {parallelism: 2, delay: 1s, order: start-first}
    - name: Set up a global service
      docker_swarm_service:
        name: agent
        image: acme/base
        command: "{{ idle }}"
        mode: global
        networks: [back]
        endpoint_mode: dnsrr
    - name: Set up a job
      docker_swarm_service:
        name: migrate
        image: docker.io/library/alpine:3.10
        command: "true"
        mode: replicated-job
        replicas: 1
        secrets: [{secret_name: password, mode: 600}]
    - name: Read the service
      docker_swarm_service_info: {name: web}
      register: result
      failed_when: "'@sha256:' not in result.service.Spec.TaskTemplate.ContainerSpec.Image"

    - name: Set up a stack
      docker_stack:
        name: shop
        compose:
          - version: "3.8"
            services:
              cart:
                image: redis:7.4.0
                entrypoint: "{{ idle }}"
                networks: [default, back]
                logging: {options: {max-size: 1m}}
            networks:
              back: {external: true}
    - name: Read the stacks
      docker_stack_info:
      register: result
      failed_when: result.results | map(attribute='Name') != ['shop']
    - name: Wait for the stack's task
      docker_stack_task_info: {name: shop}
      register: result
      until: result.results | selectattr('CurrentState', 'match', 'Running') | length == 1
      retries: 60
      delay: 1

    - name: Set up a container
      docker_container:
        name: tool
        image: alpine:3.10
        command: "{{ idle }}"
        env: {MODE: test}
        networks: [{name: back}]
        volumes: ["data:/data"]
        published_ports: ["8081:80"]
        restart_policy: unless-stopped
        memory: 32M
    - name: Read the container
      docker_container_info: {name: tool}
      register: result
      failed_when: not result.container.State.Running
    - name: Set up a container without a network
      docker_container: {name: alone, image: "alpine:3.10", command: "{{ idle }}"}
      register: alone
    - name: Check that it is shown with its own address
      docker_container_exec: {container: alone, command: /bin/busybox ip route}
      register: result
      changed_when: false
      failed_when: alone.container.NetworkSettings.Networks.bridge.IPAddress not in result.stdout.split()
    - name: Wait until the container gets the config and the secret from the service
      docker_container_exec:
        container: tool
        argv: [wget, -qO-, "http://www:8000/", "http://www:8000/password"]
      register: result
      until: result.stdout | default == 'This is webopensesame'
      retries: 60
      delay: 1
      changed_when: false
    - name: Wait until the job is complete
      docker_swarm_info: {tasks: true, tasks_filters: {service: migrate}, verbose_output: true}
      register: result
      until: result.tasks | map(attribute='Status.State') == ['complete']
      retries: 60
      delay: 1
    - name: Read the services
      docker_swarm_info: {services: true, verbose_output: true}
      register: result
      failed_when: result.services | map(attribute='Spec.Name') | sort != ['agent', 'migrate', 'shop_cart', 'web']
    - name: Read the node's objects and its disk usage
      docker_host_info: {containers: true, images: true, networks: true, volumes: true, disk_usage: true}
      register: result
      failed_when: not result.disk_usage.LayersSize or result.volumes | map(attribute='Name') != ['data']
    - name: Check that a prune keeps everything that is in use
      docker_prune: {containers: true, images: true, networks: true, volumes: true, builder_cache: true}
