#cloud-config
# Runs an etcd member that joins its cluster on first boot, restarts with its data, and replaces itself after losing its
# disk. The machine image must contain etcd, Python 3.11 or later, an `etcd` user, and the certificates referenced below.
# memberflow needs only the Temporal address here, no etcd credentials.
write_files:
  - path: /etc/etcd/etcd.env
    content: |
      CLUSTER=prod
      NAME=etcd-4
      PEER_URL=https://10.0.0.14:2380
      CLIENT_URL=https://10.0.0.14:2379
      TEMPORAL_ADDRESS=temporal.example:7233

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
      ExecStart=/usr/local/bin/memberflow exec ${CLUSTER} -- /usr/local/bin/etcd \
        --name ${NAME} --data-dir /var/lib/etcd \
        --listen-peer-urls ${PEER_URL} --initial-advertise-peer-urls ${PEER_URL} \
        --listen-client-urls ${CLIENT_URL} --advertise-client-urls ${CLIENT_URL}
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
  # Download the self-contained executable built by `make dist`. Copy its checksum from SHA256SUMS.
  - curl --fail --silent --show-error --location --output /usr/local/bin/memberflow https://packages.example/memberflow-0.1.0-linux-x86_64.pyz
  - echo "0000000000000000000000000000000000000000000000000000000000000000  /usr/local/bin/memberflow" | sha256sum --check
  - chmod 0755 /usr/local/bin/memberflow
  - systemctl daemon-reload
  - systemctl enable --now --no-block etcd.service
