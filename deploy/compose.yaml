# A local environment for trying memberflow: three etcd members, a fourth that is ready to join, and a worker with a
# local Temporal dev server. The members store their data in volumes and use plain HTTP.
name: memberflow

x-etcd: &etcd
  image: gcr.io/etcd-development/etcd:v3.7.1@sha256:a9983dd6d9283138ab926daa307c6c25623636703ecf5645d5df4d666ce9eba2
  restart: unless-stopped

x-etcd-environment: &etcd-environment
  # Use a subdirectory of the volume, so that etcd creates it with owner-only permissions.
  ETCD_DATA_DIR: /var/lib/etcd/data
  ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
  ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
  ETCD_LOG_LEVEL: warn

x-initial-members: &initial-members
  <<: *etcd-environment
  ETCD_INITIAL_CLUSTER: etcd1=http://etcd1:2380,etcd2=http://etcd2:2380,etcd3=http://etcd3:2380
  ETCD_INITIAL_CLUSTER_STATE: new
  ETCD_INITIAL_CLUSTER_TOKEN: memberflow-demo

services:
  # The Temporal dev server has no authentication, so it runs in the worker's container and is reachable only from there.
  worker:
    image: memberflow
    build: {context: .., dockerfile: deploy/Dockerfile, args: {DEV_SERVER: "yes"}}
    command: [up]
    init: true
    restart: unless-stopped
    # On shutdown, the worker waits up to 22s for in-flight mutations to finish.
    stop_grace_period: 40s
    environment:
      XDG_STATE_HOME: /tmp
      MEMBERFLOW_METRICS: 0.0.0.0:9464
    ports: ["127.0.0.1:9464:9464"]
    healthcheck:
      # Docker may set http_proxy in the container, so the check bypasses proxies.
      test: [CMD, python, -c, "import urllib.request as r; r.build_opener(r.ProxyHandler({})).open('http://127.0.0.1:9464/readyz', timeout=4)"]
      interval: 5s
      start_period: 30s
    # Mount the directory rather than the file: editors replace files, and a file mount would keep the old version.
    volumes: [".:/etc/memberflow:ro"]

  etcd1:
    <<: *etcd
    environment:
      <<: *initial-members
      ETCD_NAME: etcd1
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd1:2380
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd1:2379
    volumes: ["etcd1:/var/lib/etcd"]

  etcd2:
    <<: *etcd
    environment:
      <<: *initial-members
      ETCD_NAME: etcd2
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd2:2380
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd2:2379
    volumes: ["etcd2:/var/lib/etcd"]

  etcd3:
    <<: *etcd
    environment:
      <<: *initial-members
      ETCD_NAME: etcd3
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd3:2380
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd3:2379
    volumes: ["etcd3:/var/lib/etcd"]

  # Not started by default. Run `memberflow join` first and write the member env to etcd4.env (see docs/deploy.md).
  etcd4:
    <<: *etcd
    profiles: [spare]
    env_file:
      - {path: etcd4.env, required: false}
    environment:
      <<: *etcd-environment
      # Without these, an etcd4.env that is missing or empty would make it found a cluster of its own, or lose its name.
      ETCD_INITIAL_CLUSTER_STATE: existing
      ETCD_NAME: etcd4
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd4:2379
    volumes: ["etcd4:/var/lib/etcd"]

volumes:
  etcd1:
  etcd2:
  etcd3:
  etcd4:
