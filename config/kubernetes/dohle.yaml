# Three brokers with one disk each. Applications in the same namespace connect to dohle:9092. The console's user is admin.
#
#   kubectl create secret generic dohle --from-literal=ensemble="$(openssl rand -hex 32)" --from-literal=console-password="$(openssl rand -hex 16)"
#   kubectl apply -f config/kubernetes/dohle.yaml
apiVersion: v1
kind: Service
metadata:
  name: dohle
  labels: {app: dohle}
spec:
  # Clients can still read when the brokers have lost their quorum. A broker that is starting refuses connections, so clients try another.
  publishNotReadyAddresses: true
  selector: {app: dohle}
  ports:
    - {name: kafka, port: 9092}
---
# Gives each broker a DNS name. The brokers need these names to find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: dohle-brokers
  labels: {app: dohle}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: dohle}
  ports:
    - {name: kafka, port: 9092}
    - {name: ensemble, port: 9192}
    - {name: http, port: 9404}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: dohle
spec:
  podSelector:
    matchLabels: {app: dohle}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app: dohle}
    # Every pod in this namespace. Add a namespaceSelector for applications, or for Prometheus, in another one.
    - ports: [{port: 9092}, {port: 9404}]
      from:
        - podSelector: {}
---
# Nodes are drained one at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: dohle
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: dohle}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: dohle
  labels: {app: dohle}
spec:
  replicas: 3
  serviceName: dohle-brokers
  # A new cluster forms only when all three are running.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: dohle}
  template:
    metadata:
      labels: {app: dohle}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "9404"}
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      # A clean shutdown takes at most shutdown.timeout.ms.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: dohle}
      containers:
        - name: dohle
          image: dohle
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: KAFKA_NODE_ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - name: KAFKA_ADVERTISED_LISTENERS
              value: PLAINTEXT://$(POD).dohle-brokers.$(NAMESPACE).svc:9092
            - name: KAFKA_ENSEMBLE_VOTERS
              value: 0@dohle-0.dohle-brokers:9192,1@dohle-1.dohle-brokers:9192,2@dohle-2.dohle-brokers:9192
            # The pod's own name may not resolve yet when it starts.
            - {name: KAFKA_ENSEMBLE_LISTENER, value: ":9192"}
            - name: KAFKA_ENSEMBLE_SECRET
              valueFrom: {secretKeyRef: {name: dohle, key: ensemble}}
            - name: KAFKA_CONSOLE_PASSWORD
              valueFrom: {secretKeyRef: {name: dohle, key: console-password}}
            - {name: KAFKA_DEFAULT_REPLICATION_FACTOR, value: "3"}
            - {name: KAFKA_MIN_INSYNC_REPLICAS, value: "2"}
          ports:
            - {name: kafka, containerPort: 9092}
            - {name: ensemble, containerPort: 9192}
            - {name: http, containerPort: 9404}
          # The page cache counts toward a memory limit, and a CPU limit adds latency, so neither is set.
          resources:
            requests: {cpu: 500m, memory: 1Gi}
          # An update or a node drain continues only when this broker has caught up.
          readinessProbe:
            httpGet: {path: /health/in-sync, port: http}
            periodSeconds: 2
          livenessProbe:
            httpGet: {path: /health/live, port: http}
            failureThreshold: 6
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
