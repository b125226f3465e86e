# These services run on $NODE while it reboots. Some serve their notes, so tests can read them from outside.
x-placement: &placement
  constraints: ["node.hostname==$NODE"]
services:
  postgres:
    image: postgres:vm
    environment: {POSTGRES_USER: shop, POSTGRES_PASSWORD_FILE: /etc/hostname}
    stop_grace_period: 3m
    volumes: ["postgres:/var/lib/postgresql/data"]
    deploy: {placement: *placement}
  # The first stop takes longer than the TimeoutStopSec of swarmd's unit.
  slow:
    image: swarm/demo
    stop_signal: SIGINT
    stop_grace_period: 6m
    ports: ["8081:80"]
    volumes: ["slow:/data"]
    deploy: {placement: *placement}
    command:
      - sh
      - -c
      - |
        note() { echo "$$1" >>/data/notes; }
        save() { note "$$1"; grep -q saved /data/notes || sleep 205; note saved; exit; }
        (trap 'note child-got-TERM; exit' TERM; sleep 1d & wait) &
        trap 'save INT' INT
        trap 'save TERM' TERM
        note started
        httpd -f -h /data & wait
  # This and the job exit with code 0 when they are stopped.
  on-failure:
    image: swarm/demo
    ports: ["8082:8000"]
    deploy: {placement: *placement, restart_policy: {condition: on-failure}}
  job:
    image: swarm/demo
    volumes: ["job:/data"]
    deploy: {placement: *placement, mode: replicated-job}
    command:
      - sh
      - -c
      - |
        if [ -e /data/started ]; then echo second run; exit; fi
        trap 'exit 0' TERM
        touch /data/started
        echo first run
        sleep 1d & wait
  files:
    image: swarm/demo
    stop_grace_period: 3m
    volumes: ["files:/data"]
    deploy: {placement: *placement}
    command:
      - sh
      - -c
      - |
        trap 'sleep 20; echo saved >>/data/notes; exit' TERM
        echo started >>/data/notes
        sleep 1d & wait
volumes:
  postgres: {}
  slow: {}
  job: {}
  files:
    driver_opts: {type: nfs, device: ":/srv/$STACK", o: "addr=$FILE_SERVER,nfsvers=4"}
