# Runs the etcd cluster `prod`. Every pod starts through `memberflow exec`, which restarts the member, joins it, or
# replaces it after a lost volume. docs/kubernetes.md describes the Secrets, the first boot and scaling.
#
# Every pod holds a Temporal credential. The cluster therefore needs its own Temporal namespace and CA, and the `allow`
# table from that page.
apiVersion: v1
kind: Service
metadata:
  name: etcd
  labels:
    app.kubernetes.io/name: etcd
spec:
  clusterIP: None
  # A member becomes ready only after its peers have reached it by name.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: etcd
  ports:
    - name: client
      port: 2379
    - name: peer
      port: 2380
---
# The address for clients. It leads only to ready pods, and does not change when members do.
apiVersion: v1
kind: Service
metadata:
  name: etcd-client
  labels:
    app.kubernetes.io/name: etcd
spec:
  selector:
    app.kubernetes.io/name: etcd
  ports:
    - name: client
      port: 2379
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: etcd
  labels:
    app.kubernetes.io/name: etcd
spec:
  # Remove members with `memberflow remove` before you lower this number.
  replicas: 3
  serviceName: etcd
  # No member is ready without a quorum, so OrderedReady would deadlock at the first boot and after a full outage.
  podManagementPolicy: Parallel
  # With `whenScaled: Delete`, scaling to zero would delete the cluster's data.
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels:
      app.kubernetes.io/name: etcd
  template:
    metadata:
      labels:
        app.kubernetes.io/name: etcd
    spec:
      automountServiceAccountToken: false
      # Otherwise the Service etcd-client would add ETCD_CLIENT_* variables to etcd's environment.
      enableServiceLinks: false
      # Each member needs a node of its own. A spread constraint would let a drain put two voters on one node for good.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: etcd
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        # Keeps the kubelet from making the data directory group-writable at every start.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: etcd
          # Replace this with the name in your registry. Add the digest (NAME@sha256:...) to pin the image.
          image: memberflow-etcd:0.1.0
          command: ["memberflow", "exec", "prod", "--", "etcd"]
          args:
            - --name=$(POD_NAME)
            # A subdirectory of the volume, so that it belongs to etcd's user and has owner-only permissions.
            - --data-dir=/var/lib/etcd/data
            - --initial-advertise-peer-urls=https://$(POD_NAME).$(DOMAIN):2380
            - --advertise-client-urls=https://$(POD_NAME).$(DOMAIN):2379
            # The founding members. Only the first boot uses this list, so do not change it when you scale.
            - --initial-cluster=etcd-0=https://etcd-0.$(DOMAIN):2380,etcd-1=https://etcd-1.$(DOMAIN):2380,etcd-2=https://etcd-2.$(DOMAIN):2380
            - --listen-peer-urls=https://0.0.0.0:2380
            - --listen-client-urls=https://0.0.0.0:2379
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --client-cert-auth
            - --trusted-ca-file=/run/secrets/etcd/ca.crt
            - --cert-file=/run/secrets/etcd/tls.crt
            - --key-file=/run/secrets/etcd/tls.key
            - --peer-client-cert-auth
            - --peer-trusted-ca-file=/run/secrets/etcd/ca.crt
            - --peer-cert-file=/run/secrets/etcd/tls.crt
            - --peer-key-file=/run/secrets/etcd/tls.key
            # Clients have certificates from the same CA, and must not be accepted as peers.
            - --peer-cert-allowed-cn=etcd
            - --auto-compaction-retention=1h
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: DOMAIN
              value: etcd.$(POD_NAMESPACE).svc.cluster.local
            - name: TEMPORAL_CONFIG_FILE
              value: /run/secrets/temporal/temporal.toml
          ports:
            - name: client
              containerPort: 2379
            - name: peer
              containerPort: 2380
            - name: metrics
              containerPort: 2381
          # Succeeds for a voter that has a quorum; /health would also succeed for a learner. There is no liveness
          # probe, because `memberflow exec` listens on no port while it waits, which it may do for any length of time.
          readinessProbe:
            httpGet:
              path: /readyz
              port: metrics
            periodSeconds: 5
            timeoutSeconds: 5
            # A learner can pass one probe, because it does not know its role until its first snapshot. If it counted
            # as ready, the PodDisruptionBudget would allow the eviction of a voter that the quorum needs.
            successThreshold: 2
          resources:
            requests:
              cpu: 200m
              memory: 512Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - name: data
              mountPath: /var/lib/etcd
            - name: tls
              mountPath: /run/secrets/etcd
              readOnly: true
            - name: temporal
              mountPath: /run/secrets/temporal
              readOnly: true
      volumes:
        - name: tls
          secret:
            secretName: etcd-tls
            defaultMode: 0440
        - name: temporal
          secret:
            secretName: memberflow-temporal
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: ["ReadWriteOnce"]
        resources:
          requests:
            storage: 8Gi
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: etcd
  labels:
    app.kubernetes.io/name: etcd
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: etcd
