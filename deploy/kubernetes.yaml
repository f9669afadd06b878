# Runs two workers. They need no Service, no persistent volume and no RBAC permissions. Create these secrets before you
# run `kubectl apply -n NAMESPACE -f deploy/kubernetes.yaml` (docs/deploy.md describes their contents):
#   kubectl -n NAMESPACE create secret generic memberflow-etcd --from-file=ca.crt --from-file=client.crt --from-file=client.key
#   kubectl -n NAMESPACE create secret generic memberflow-temporal --from-file=temporal.toml
apiVersion: v1
kind: ConfigMap
metadata:
  name: memberflow
  labels:
    app.kubernetes.io/name: memberflow
data:
  # Mounted as a directory (no subPath), so that updates reach the pods. Workers reload the file automatically.
  clusters.toml: |
    [clusters.prod]
    endpoints = ["https://10.0.0.11:2379", "https://10.0.0.12:2379", "https://10.0.0.13:2379"]
    ca = "/run/secrets/etcd/ca.crt"
    cert = "/run/secrets/etcd/client.crt"
    key = "/run/secrets/etcd/client.key"

    [clusters.prod.allow]
    peer_urls = ["https://10.0.0.0/24:2380"]
    force = false
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: memberflow-worker
  labels:
    app.kubernetes.io/name: memberflow
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: memberflow
  # A worker that cannot start exits within seconds (code 2: invalid configuration, code 3: Temporal is unavailable or
  # denies access). This delay makes a rollout stop at the first such pod.
  minReadySeconds: 10
  template:
    metadata:
      labels:
        app.kubernetes.io/name: memberflow
    spec:
      # On shutdown, the worker waits up to 22s for in-flight mutations to finish.
      terminationGracePeriodSeconds: 40
      automountServiceAccountToken: false
      enableServiceLinks: false
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: memberflow
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: worker
          # Replace this with the name in your registry. Add the digest (NAME@sha256:...) to pin the image.
          image: memberflow:0.1.0
          # Without a host, the worker listens on both IPv4 and IPv6.
          args: ["worker", "--metrics=:9464"]
          ports:
            - name: metrics
              containerPort: 9464
          # Succeeds while the worker's event loop is responsive.
          livenessProbe:
            httpGet:
              path: /healthz
              port: metrics
            periodSeconds: 10
            timeoutSeconds: 5
          # Succeeds while Temporal is reachable and lists the worker as a poller.
          readinessProbe:
            httpGet:
              path: /readyz
              port: metrics
            periodSeconds: 10
            timeoutSeconds: 5
          env:
            - name: TEMPORAL_CONFIG_FILE
              value: /run/secrets/temporal/temporal.toml
            - name: MEMBERFLOW_CLUSTERS
              value: /etc/memberflow/clusters.toml
          resources:
            requests:
              cpu: 100m
              memory: 128Mi
            limits:
              memory: 512Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - name: clusters
              mountPath: /etc/memberflow
              readOnly: true
            - name: etcd
              mountPath: /run/secrets/etcd
              readOnly: true
            - name: temporal
              mountPath: /run/secrets/temporal
              readOnly: true
      volumes:
        - name: clusters
          configMap:
            name: memberflow
        - name: etcd
          secret:
            secretName: memberflow-etcd
            defaultMode: 0440
        - name: temporal
          secret:
            secretName: memberflow-temporal
            defaultMode: 0440
---
# A node drain evicts one worker at a time. During a Temporal outage no worker is ready, so a drain may evict them all.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: memberflow-worker
  labels:
    app.kubernetes.io/name: memberflow
spec:
  minAvailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: memberflow
---
# Ingress is limited to Prometheus in the `monitoring` namespace. Egress is limited to Temporal, the client and peer URLs
# of etcd, and DNS.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: memberflow-worker
  labels:
    app.kubernetes.io/name: memberflow
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: memberflow
  policyTypes: ["Ingress", "Egress"]
  ingress:
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
      ports:
        - port: 9464
          protocol: TCP
  egress:
    # etcd members: outside Kubernetes, or the pods of statefulset/etcd.yaml in this namespace.
    - to:
        - ipBlock:
            cidr: 10.0.0.0/24
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: etcd
      ports:
        - port: 2379
          protocol: TCP
        - port: 2380
          protocol: TCP
    # Temporal.
    - ports:
        - port: 7233
          protocol: TCP
    # DNS.
    - to:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: kube-system
      ports:
        - port: 53
          protocol: UDP
        - port: 53
          protocol: TCP
