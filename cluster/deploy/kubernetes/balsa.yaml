# Runs three Balsa nodes on Kubernetes 1.28 or later. See README.md in this directory for installation instructions.

# Provides the DNS names by which the nodes find each other, because pod IP addresses change on every restart.
apiVersion: v1
kind: Service
metadata:
  name: balsa-peers
spec:
  clusterIP: None
  # Nodes become ready only after they have found each other, so their names must resolve before that.
  publishNotReadyAddresses: true
  selector: { app: balsa }
  ports:
    - { name: balsa, port: 4001 }
---
# Clients need only this address, because any node can forward their calls. It routes only to ready nodes.
apiVersion: v1
kind: Service
metadata:
  name: balsa
spec:
  selector: { app: balsa }
  ports:
    - { name: balsa, port: 4001 }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: balsa
spec:
  replicas: 3
  serviceName: balsa-peers
  selector: { matchLabels: { app: balsa } }
  # A cluster forms only when all its nodes are running, so OrderedReady would wait for the first one forever.
  podManagementPolicy: Parallel
  # RollingUpdate ignores disruption budgets and restarts the last pod even if another is down, which loses the majority.
  updateStrategy: { type: OnDelete }
  # The pods are named balsa-1, balsa-2 and balsa-3 to match the node ids.
  ordinals: { start: 1 }
  template:
    metadata:
      labels: { app: balsa }
    spec:
      # The node shuts down gracefully within ten seconds after preStop.
      terminationGracePeriodSeconds: 30
      securityContext:
        { runAsNonRoot: true, runAsUser: 1000, fsGroup: 1000, fsGroupChangePolicy: OnRootMismatch }
      # A single machine failure must not take down two nodes. Remove this to try Balsa on one machine.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: { matchLabels: { app: balsa } }
      containers:
        - name: balsa
          image: balsa:0.4.0
          ports:
            - { name: balsa, containerPort: 4001 }
          env:
            - name: BALSA_ID
              valueFrom:
                { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } }
            - { name: BALSA_LISTEN, value: "0.0.0.0:4001" }
            # Use names rather than IP addresses. A node resolves them each time it connects.
            - name: BALSA_PEERS
              value: 1=balsa-1.balsa-peers:4001,2=balsa-2.balsa-peers:4001,3=balsa-3.balsa-peers:4001
            - { name: BALSA_TLS_CA, value: /tls/ca.pem }
            - { name: BALSA_TLS_CERT, value: /tls/node-$(BALSA_ID).pem }
            - { name: BALSA_TLS_KEY, value: /tls/node-$(BALSA_ID).key }
            # This is for `kubectl exec balsa-1 -- balsa status`. The Service has no endpoints while no node is ready.
            - name: BALSA_ENDPOINTS
              value: balsa-1.balsa-peers:4001,balsa-2.balsa-peers:4001,balsa-3.balsa-peers:4001
          # Allow ten minutes for a node that has to apply a large part of its log at startup.
          startupProbe:
            {
              httpGet: { path: /livez, port: balsa, scheme: HTTPS },
              periodSeconds: 10,
              failureThreshold: 60,
            }
          livenessProbe:
            { httpGet: { path: /livez, port: balsa, scheme: HTTPS }, timeoutSeconds: 5 }
          # This fails until the node has caught up. Do not use it for liveness, because a restart does not help a waiting node.
          readinessProbe:
            { httpGet: { path: /readyz, port: balsa, scheme: HTTPS }, timeoutSeconds: 5 }
          # Services take a moment to stop routing to the pod, so it keeps serving until then.
          lifecycle: { preStop: { exec: { command: [sleep, "2"] } } }
          # There is no memory limit, because Kubernetes would kill the whole node instead of only the offending query.
          resources: { requests: { cpu: 500m, memory: 1Gi } }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: tls, mountPath: /tls, readOnly: true }
      volumes:
        - name: tls
          secret: { secretName: balsa-tls }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 10Gi } }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: balsa
spec:
  # State the majority as a number. maxUnavailable is recomputed as pods disappear, and can allow one eviction too many.
  minAvailable: 2
  selector: { matchLabels: { app: balsa } }
---
# Only nodes and labelled pods can reach the port. This has no effect if the network plugin does not support policies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: balsa
spec:
  podSelector: { matchLabels: { app: balsa } }
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector: { matchLabels: { app: balsa } }
        - podSelector: { matchLabels: { balsa-client: "true" } }
      ports:
        - { port: 4001 }
