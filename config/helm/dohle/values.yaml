# docs/kubernetes.md explains these values.
image:
  repository: dohle
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

brokers: 3
# The first brokers are also voters: 1, 3 or 5. Fixed at installation.
voters: 3
# The ids of the brokers that you have drained. An upgrade removes no other broker.
drained: []

# The page cache counts toward a memory limit, and a CPU limit adds latency, so neither is set.
resources:
  requests: {cpu: 500m, memory: 1Gi}

# Fixed at installation.
storage:
  size: 20Gi
  # Defaults to the Kubernetes cluster's default class.
  className: ""

# Broker options, such as `log.retention.hours: 72`. They are stored in a ConfigMap, so pass secrets in `env`.
options: {}
# Additional environment variables, in the format of a container's `env`.
env: []
# The names of Secrets to mount at /etc/dohle-secrets/NAME, such as a Kerberos keytab.
secretMounts: []

# A Secret with the key `ensemble`, and a key `password-NAME` for each user. If unset, the chart generates one.
existingSecret: ""

tls:
  # A Secret with tls.crt, tls.key and ca.crt. Enables TLS for clients and between brokers.
  secretName: ""
  # A key in that Secret that holds both the private key and the certificates. Brokers reload it without a restart.
  combinedKey: ""

auth:
  # Enables SASL and ACLs.
  users: []
  # Users who need no ACLs. At least one is required, to create the ACLs of the others.
  superUsers: []
  # PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER or GSSAPI. The last two need broker options.
  mechanisms: [PLAIN]

external:
  # NodePort or LoadBalancer. Creates one Service for each broker.
  type: ""
  # The advertised host. {id} stands for the node id. With NodePort, defaults to the address of the Kubernetes node.
  host: ""
  # With NodePort, broker N uses this port plus N.
  firstNodePort: 31090
  # Annotations of each Service. {id} stands for the node id.
  annotations: {}
  # Allows external access without users.
  allowAnonymous: false

racks:
  # Sets broker.rack to the zone of the Kubernetes node. Requires Kubernetes 1.35 or later. Set it at installation.
  fromZones: false

tieredStorage:
  # For example s3://bucket/prefix.
  url: ""
  # A Secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID.
  credentialsSecret: ""

# Both require the Prometheus Operator.
monitoring:
  serviceMonitor: false
  alerts: false
  # The labels by which your Prometheus selects these objects.
  labels: {}
  # Additional fields of the ServiceMonitor's endpoint, such as interval, scheme, tlsConfig and basicAuth.
  endpoint: {}

serviceAccountAnnotations: {}
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
# Replaces the default, which prefers a different zone for each broker.
affinity: {}
priorityClassName: ""
# On OpenShift, set the user and the groups to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
