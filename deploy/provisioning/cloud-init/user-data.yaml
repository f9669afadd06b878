#cloud-config
# Runs an etcd member that joins its cluster on first boot, restarts with its data, and replaces itself after losing its
# disk. The machine image must contain etcd 3.5.19 or later, Python 3.11 or later, curl and an `etcd` user. The
# certificates referenced below must be valid for this machine's address.
#
# This machine can request changes to every cluster in its Temporal namespace. Give each cluster its own namespace and CA,
# use a Temporal that authorizes each client for its namespace only, and restrict requests in the workers' clusters file:
#
#   [clusters.prod.allow]
#   peer_urls = ["https://10.0.0.0/24:2380"]
#   force = false
write_files:
  - path: /etc/etcd/etcd.env
    content: |
      CLUSTER=prod
      # Temporal's address, namespace and credential. Deliver this file like the private keys, owned by etcd with mode
      # 0600. Never put it into the user data, which any local user can fetch from the metadata service.
      TEMPORAL_CONFIG_FILE=/etc/etcd/temporal.toml
      # Once the cluster exists, set this to --cluster-id=ID. A machine then refuses to start with another cluster's data.
      EXEC_OPTIONS=

      # Serves /livez, /readyz and /metrics without TLS. Open this port only to health checks and monitoring.
      ETCD_LISTEN_METRICS_URLS=http://0.0.0.0:2381
      ETCD_CERT_FILE=/etc/etcd/tls/server.crt
      ETCD_KEY_FILE=/etc/etcd/tls/server.key
      ETCD_TRUSTED_CA_FILE=/etc/etcd/tls/ca.crt
      ETCD_CLIENT_CERT_AUTH=true
      ETCD_PEER_CERT_FILE=/etc/etcd/tls/peer.crt
      ETCD_PEER_KEY_FILE=/etc/etcd/tls/peer.key
      ETCD_PEER_TRUSTED_CA_FILE=/etc/etcd/tls/ca.crt
      ETCD_PEER_CLIENT_CERT_AUTH=true

  - path: /etc/systemd/system/etcd.service
    content: |
      [Unit]
      Description=etcd
      Wants=network-online.target
      After=network-online.target
      # A missing mount would look like a lost disk.
      RequiresMountsFor=/var/lib/etcd

      [Service]
      Type=notify
      # A new member waits for its join and then receives a snapshot. The default 90s timeout would interrupt both.
      TimeoutStartSec=infinity
      User=etcd
      EnvironmentFile=/etc/etcd/etcd.env
      # The memberflow executable unpacks itself on its first run.
      Environment=SHIV_ROOT=%C/memberflow
      CacheDirectory=memberflow
      ExecStart=/usr/local/bin/memberflow exec ${CLUSTER} $EXEC_OPTIONS -- /usr/local/bin/etcd \
        --name ${NAME} --data-dir /var/lib/etcd \
        --listen-peer-urls ${PEER_URL} --initial-advertise-peer-urls ${PEER_URL} \
        --listen-client-urls ${CLIENT_URL} --advertise-client-urls ${CLIENT_URL}
      # etcd notifies systemd while it is still a learner, but passes /readyz only as a voter. The loop must end with
      # etcd, or systemd would never restart it.
      ExecStartPost=/bin/sh -c 'until curl -fs -m 5 http://127.0.0.1:2381/readyz; do kill -0 $$MAINPID || exit; sleep 1; done'
      StateDirectory=etcd
      StateDirectoryMode=0700
      LimitNOFILE=65536
      # etcd may exit with code 0 when its member is removed.
      Restart=always
      RestartSec=5
      NoNewPrivileges=yes
      ProtectHome=yes
      ProtectSystem=strict

      [Install]
      WantedBy=multi-user.target

runcmd:
  # cloud-init runs these lines as one script, which would otherwise continue after a checksum mismatch.
  - set -e
  # Download the self-contained executable built by `make dist`. On Arm, use the one for aarch64.
  # Copy its checksum from SHA256SUMS.
  - curl --fail --silent --show-error --location --output /usr/local/bin/memberflow https://packages.example/memberflow-0.1.0-linux-x86_64.pyz
  - echo "0000000000000000000000000000000000000000000000000000000000000000  /usr/local/bin/memberflow" | sha256sum --check
  - chmod 0755 /usr/local/bin/memberflow
  # The name comes from the instance ID, because addresses are reused. Adapt the address if the machine has several.
  - instance=$(cat /var/lib/cloud/data/instance-id)
  - address=$(hostname -I | cut -d ' ' -f 1)
  - echo "NAME=etcd-$instance" >>/etc/etcd/etcd.env
  - echo "PEER_URL=https://$address:2380" >>/etc/etcd/etcd.env
  - echo "CLIENT_URL=https://$address:2379" >>/etc/etcd/etcd.env
  - systemctl daemon-reload
  - systemctl enable --now --no-block etcd.service
