#cloud-config
# Joins a machine to an etcd cluster on first boot. The machine image must contain etcd, Python 3.11 or later, an `etcd`
# user, and the certificates referenced in etcd.env. memberflow needs only the Temporal address here, no etcd credentials.
write_files:
  # Per-machine settings and the Temporal address. The machine's IP address also appears three times in etcd.env.
  - path: /etc/memberflow/machine.env
    content: |
      CLUSTER=prod
      NAME=etcd-4
      PEER_URL=https://10.0.0.14:2380
      TEMPORAL_ADDRESS=temporal.example:7233

  - path: /etc/etcd/etcd.env
    content: |
      ETCD_DATA_DIR=/var/lib/etcd
      ETCD_LISTEN_PEER_URLS=https://10.0.0.14:2380
      ETCD_LISTEN_CLIENT_URLS=https://10.0.0.14:2379
      ETCD_ADVERTISE_CLIENT_URLS=https://10.0.0.14:2379
      ETCD_CERT_FILE=/etc/etcd/tls/server.crt
      ETCD_KEY_FILE=/etc/etcd/tls/server.key
      ETCD_TRUSTED_CA_FILE=/etc/etcd/tls/ca.crt
      ETCD_CLIENT_CERT_AUTH=true
      ETCD_PEER_CERT_FILE=/etc/etcd/tls/peer.crt
      ETCD_PEER_KEY_FILE=/etc/etcd/tls/peer.key
      ETCD_PEER_TRUSTED_CA_FILE=/etc/etcd/tls/ca.crt
      ETCD_PEER_CLIENT_CERT_AUTH=true

  # memberflow-join.service enables this unit, because etcd cannot start until the member env has been written.
  - path: /etc/systemd/system/etcd.service
    content: |
      [Unit]
      Description=etcd
      Wants=network-online.target
      After=network-online.target

      [Service]
      Type=notify
      # etcd reports ready only after receiving the snapshot. The default 90s timeout would interrupt a large transfer.
      TimeoutStartSec=infinity
      User=etcd
      EnvironmentFile=/etc/etcd/etcd.env
      # The member env applies only to the first start. After that, the data directory determines the member's identity.
      EnvironmentFile=/etc/etcd/join.env
      ExecStart=/usr/local/bin/etcd
      StateDirectory=etcd
      StateDirectoryMode=0700
      LimitNOFILE=65536
      Restart=on-failure
      RestartSec=5
      NoNewPrivileges=yes
      ProtectHome=yes
      ProtectSystem=strict

      [Install]
      WantedBy=multi-user.target

  # Becomes active once the member is a voter. Safe to run on every boot: it is skipped if the member already has data.
  - path: /etc/systemd/system/memberflow-join.service
    content: |
      [Unit]
      Description=Join this machine to its etcd cluster
      Wants=network-online.target
      After=network-online.target
      ConditionPathExists=!/var/lib/etcd/member
      # Never stop retrying, because Temporal or the workers can be unavailable for a long time.
      StartLimitIntervalSec=0

      [Service]
      Type=oneshot
      RemainAfterExit=yes
      TimeoutStartSec=infinity
      EnvironmentFile=/etc/memberflow/machine.env
      ExecStart=/bin/sh -c '/usr/local/bin/memberflow join "$$CLUSTER" "$$NAME" --peer-url "$$PEER_URL" --until added --env-file /etc/etcd/join.env --json >/run/memberflow-join.json'
      # A voter that has lost its data must not start under its old member ID.
      ExecStart=/bin/sh -c '! grep -q already-voter /run/memberflow-join.json || [ -e /var/lib/etcd/member ] || { echo "Error: $$NAME is already a voter, but its data directory is missing. Replace it with a member that has a new name."; exit 5; }'
      ExecStart=/bin/systemctl enable --now --no-block etcd.service
      ExecStart=/usr/local/bin/memberflow watch ${CLUSTER} ${NAME}
      Restart=on-failure
      RestartSec=10
      # These exit codes need an operator: 1 (failed or cancelled), 2 (invalid configuration) and 5 (refused).
      RestartPreventExitStatus=1 2 5

      [Install]
      WantedBy=multi-user.target

runcmd:
  # cloud-init runs these lines as one script, which would otherwise continue after a checksum mismatch.
  - set -e
  # Download the self-contained executable built by `make dist`. Copy its checksum from SHA256SUMS.
  - curl --fail --silent --show-error --location --output /usr/local/bin/memberflow https://packages.example/memberflow-0.1.0-linux-x86_64.pyz
  - echo "0000000000000000000000000000000000000000000000000000000000000000  /usr/local/bin/memberflow" | sha256sum --check
  - chmod 0755 /usr/local/bin/memberflow
  - systemctl daemon-reload
  - systemctl enable --now --no-block memberflow-join.service
